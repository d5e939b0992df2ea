// An Express app with connect-redis sessions and rate-limiter-flexible, for region_apps.py.
// Arguments: its port, the Redis port, and the seconds after which an idle session ends.
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import Redis from "ioredis";
import { RateLimiterRedis } from "rate-limiter-flexible";
import { createClient } from "redis";

const [port, redisPort, idleSeconds] = process.argv.slice(2).map(Number);
const client = await createClient({ url: `redis://127.0.0.1:${redisPort}` }).connect();
const limiter = new RateLimiterRedis({ storeClient: new Redis(redisPort, "127.0.0.1"), points: 1e6, duration: 3600 });

const app = express();
const cookie = { maxAge: idleSeconds * 1000 };
app.use(session({ store: new RedisStore({ client }), secret: "test", resave: false, saveUninitialized: false, cookie }));
app.get("/login/:user", (request, response) => response.json((request.session.user = request.params.user)));
app.get("/user", (request, response) => response.json(request.session.user ?? null));
app.get("/logout", (request, response, next) => request.session.destroy((error) => (error ? next(error) : response.json(null))));
app.get("/consume/:key", async (request, response) => response.json((await limiter.consume(request.params.key)).consumedPoints));
app.get("/consumed/:key", async (request, response) => response.json((await limiter.get(request.params.key))?.consumedPoints ?? 0));
app.listen(port, "127.0.0.1", () => console.log("ready"));
