"""django-cacheops: processes on all nodes cache queries on one SQLite database, and invalidate them for each other."""
import concurrent.futures
import contextlib
import multiprocessing
import os
import tempfile
import time

import django
from django.apps import AppConfig
from django.conf import settings
from django.db import connection, models
from django.test.utils import CaptureQueriesContext

URLS = os.environ["REDIS_URLS"].split(",")
SHELVES, BOOKS = 6, 5
Book = None


class Shop(AppConfig):
    name, label = __name__, "shop"


def set_up(url, database):
    """Starts Django in one process of the application."""
    global Book
    settings.configure(
        INSTALLED_APPS=["cacheops", f"{__name__}.Shop"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": database, "OPTIONS": {"timeout": 60}}},
        CACHEOPS_REDIS=url,
        CACHEOPS={"shop.*": {"ops": "all", "timeout": 3600}},
    )
    django.setup()

    class Book(models.Model):
        id = models.AutoField(primary_key=True)
        shelf = models.IntegerField()
        price = models.IntegerField()

        class Meta:
            app_label = "shop"


def create_books():
    with connection.schema_editor() as editor:
        editor.create_model(Book)
    for number in range(SHELVES * BOOKS):
        Book.objects.create(shelf=number // BOOKS, price=1)


def read_shelf(shelf):
    """Returns the total price of a shelf, and the number of SQL queries that it took."""
    with CaptureQueriesContext(connection) as queries:
        return sum(book.price for book in Book.objects.filter(shelf=shelf)), len(queries)


def first_book(shelf):
    return Book.objects.nocache().filter(shelf=shelf).earliest("id")


def move_first_book(shelf, target):
    book = first_book(shelf)
    book.shelf = target
    book.save()


def delete_first_book(shelf):
    first_book(shelf).delete()


def invalidate_books():
    from cacheops import invalidate_model

    invalidate_model(Book)


def raise_prices(shelf):
    """Each change must invalidate this shelf, while other processes invalidate theirs."""
    for price in range(2, 22):
        book = first_book(shelf)
        book.price = price
        book.save()
        reads = [read_shelf(shelf), read_shelf(shelf)]
        assert reads == [(BOOKS - 1 + price, 1), (BOOKS - 1 + price, 0)], (price, reads)


def read_report():
    """Returns the number of books, and whether this process computed it."""
    from cacheops import cached_as

    computed = []

    @cached_as(Book, lock=True)
    def report():
        computed.append(True)
        # Gives the other processes time to meet the lock.
        time.sleep(0.3)
        return Book.objects.nocache().count()

    return report(), bool(computed)


def expect_shelves(process, totals, queries):
    reads = list(process.map(read_shelf, range(SHELVES)))
    assert reads == list(zip(totals, queries)), reads


def check(first, second, third):
    first.submit(create_books).result()
    print("a query is cached for all processes", flush=True)
    expect_shelves(first, [5] * 6, [1] * 6)
    expect_shelves(second, [5] * 6, [0] * 6)

    print("a change invalidates exactly the queries that it affects", flush=True)
    third.submit(move_first_book, 3, 4).result()
    expect_shelves(first, [5, 5, 5, 4, 6, 5], [0, 0, 0, 1, 1, 0])
    second.submit(delete_first_book, 5).result()
    expect_shelves(third, [5, 5, 5, 4, 6, 4], [0, 0, 0, 0, 0, 1])

    print("concurrent changes leave no stale query", flush=True)
    for result in [process.submit(raise_prices, shelf) for shelf, process in enumerate((first, second, third))]:
        result.result()
    expect_shelves(second, [25, 25, 25, 4, 6, 4], [0] * 6)

    print("a model is invalidated as a whole", flush=True)
    first.submit(invalidate_books).result()
    expect_shelves(third, [25, 25, 25, 4, 6, 4], [1] * 6)

    print("a lock lets one process compute a missing value", flush=True)
    reports = sorted(result.result() for result in [process.submit(read_report) for process in (first, second, third)])
    assert reports == [(29, False), (29, False), (29, True)], reports


def main():
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        context = multiprocessing.get_context("spawn")
        arguments = [(URLS[index % len(URLS)], f"{folder}/shop.db") for index in range(3)]
        pools = [concurrent.futures.ProcessPoolExecutor(1, context, set_up, one) for one in arguments]
        check(*map(stack.enter_context, pools))


if __name__ == "__main__":
    main()
