// The load generator of tier.py, for the protocols of Redis and memcached. Python would be slower than the servers.
//
//     tier_load PORT resp|memcached write|zipf|uniform FIRST_KEY KEYS SECONDS CONNECTIONS DEPTH
//
// `write` sets each key once, in order. `zipf` reads with the exponent 1.0, and sets a key after a miss. `uniform` only
// reads. Each connection keeps DEPTH requests in flight. A value starts with its key's number, which each hit must show.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

enum { VALUE_BYTES = 1024, DEPTH_MAX = 32, BUFFER_BYTES = DEPTH_MAX * (VALUE_BYTES + 128), MICROS_MAX = 1000000 };

struct request { long key; int is_write; };
struct connection {
    int socket, sent, answered, filled, missed;
    double sent_at;
    struct request requests[DEPTH_MAX];
    long misses[DEPTH_MAX];
    char input[BUFFER_BYTES];
};

static int is_resp, depth;
static char mode;
static long first, keys, next_key, reads, hits, errors, latencies[MICROS_MAX];
static double *cumulative;

static void fail(const char *what) { fprintf(stderr, "tier_load: %s\n", what); exit(1); }

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static long draw(void) {
    if (mode == 'u') return first + lrand48() % keys;
    double share = drand48() * cumulative[keys - 1];
    long low = 0, high = keys - 1;
    while (low < high) {
        long middle = (low + high) / 2;
        if (cumulative[middle] < share) low = middle + 1; else high = middle;
    }
    return first + low;
}

// Sends the next pipeline, and returns its length.
static int send_next(struct connection *c) {
    static char output[BUFFER_BYTES];
    char *at = output;
    for (c->sent = c->answered = 0; c->sent < depth && (mode != 'w' || next_key < keys); c->sent++) {
        int is_write = mode == 'w' || c->missed > 0;
        long key = mode == 'w' ? first + next_key++ : is_write ? c->misses[--c->missed] : draw();
        c->requests[c->sent] = (struct request){key, is_write};
        if (!is_write) {
            at += sprintf(at, is_resp ? "*2\r\n$3\r\nGET\r\n$16\r\nkey:%012ld\r\n" : "get key:%012ld\r\n", key);
            continue;
        }
        at += sprintf(at, is_resp ? "*3\r\n$3\r\nSET\r\n$16\r\nkey:%012ld\r\n$%d\r\n" : "set key:%012ld 0 0 %d\r\n", key,
                      VALUE_BYTES);
        memset(at, 'v', VALUE_BYTES);
        at[sprintf(at, "%ld", key)] = 'v';
        at += VALUE_BYTES + sprintf(at + VALUE_BYTES, "\r\n");
    }
    c->sent_at = now();
    if (write(c->socket, output, at - output) != at - output) fail("a server does not read");
    return c->sent;
}

// Takes the complete replies in the connection's input.
static void receive(struct connection *c) {
    long got = read(c->socket, c->input + c->filled, BUFFER_BYTES - c->filled), micros = (now() - c->sent_at) * 1e6;
    if (got <= 0) fail("a server closed its connection");
    char *at = c->input, *end = c->input + c->filled + got, *line_end;
    while ((line_end = memchr(at, '\n', end - at))) {
        struct request request = c->requests[c->answered];
        int is_hit = is_resp ? at[0] == '$' && at[1] != '-' : at[0] == 'V';
        char *next = line_end + 1 + (is_hit ? VALUE_BYTES + (is_resp ? 2 : 7) : 0);
        if (next > end) break;
        if (is_hit && atol(line_end + 1) != request.key) fail("a server returned another key's value");
        errors += is_resp ? at[0] == '-' : at[0] == 'S' && at[1] == 'E';
        reads += !request.is_write;
        hits += is_hit;
        if (is_hit) latencies[micros < MICROS_MAX ? micros : MICROS_MAX - 1]++;
        else if (!request.is_write && mode == 'z') c->misses[c->missed++] = request.key;
        c->answered++;
        at = next;
    }
    memmove(c->input, at, c->filled = end - at);
}

int main(int count, char **words) {
    if (count != 9) fail("see the head of tier_load.c for the arguments");
    struct sockaddr_in address = {AF_INET, htons(atoi(words[1])), {htonl(INADDR_LOOPBACK)}, {0}};
    is_resp = words[2][0] == 'r', mode = words[3][0], first = atol(words[4]), keys = atol(words[5]);
    int open = atoi(words[7]), poller = epoll_create1(0), one = 1;
    if ((depth = atoi(words[8])) > DEPTH_MAX) fail("the depth is too large");
    cumulative = malloc(keys * sizeof *cumulative);
    for (long rank = 0; rank < keys; rank++) cumulative[rank] = (rank ? cumulative[rank - 1] : 0) + 1.0 / (rank + 1);
    srand48(getpid());
    double begun = now(), until = begun + atof(words[6]);
    for (int left = open; left > 0; left--) {
        struct connection *c = calloc(1, sizeof *c);
        c->socket = socket(AF_INET, SOCK_STREAM, 0);
        if (connect(c->socket, (struct sockaddr *)&address, sizeof address)) fail("cannot connect");
        setsockopt(c->socket, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        epoll_ctl(poller, EPOLL_CTL_ADD, c->socket, &(struct epoll_event){EPOLLIN, {c}});
        open -= !send_next(c);
    }
    while (open > 0) {
        struct epoll_event events[64];
        int ready = epoll_wait(poller, events, 64, 20000);
        if (ready <= 0) fail("a server does not answer");
        while (ready--) {
            struct connection *c = events[ready].data.ptr;
            receive(c);
            if (c->answered == c->sent) open -= now() > until || !send_next(c);
        }
    }
    long p99 = 0;
    for (long below = 0; p99 < MICROS_MAX - 1 && (below += latencies[p99]) < hits * 0.99;) p99++;
    printf("{\"seconds\": %f, \"reads\": %ld, \"hits\": %ld, \"errors\": %ld, \"p99_us\": %ld}\n", now() - begun, reads,
           hits, errors, p99);
    return 0;
}
