// Express stores uploads in the folder FILES, or else in the database. Arguments: none, `migrate` or `work`.
const fs = require("node:fs");
const express = require("express");
const Redis = require("ioredis");

const { DATABASE_URL, REDIS_URL, FILES } = process.env;
const version = fs.readFileSync("version", "utf8");
const db = require("knex")({ client: DATABASE_URL.startsWith("mysql") ? "mysql2" : "pg", connection: DATABASE_URL });

const save = (name, content) =>
  FILES ? fs.promises.writeFile(`${FILES}/${name}`, content) : db("file").insert({ name, content });
const load = async (name) =>
  FILES ? fs.promises.readFile(`${FILES}/${name}`, "utf8") : (await db("file").where({ name }).first()).content;

async function migrate() {
  await db.raw("create table if not exists upload (name varchar(99) primary key, worker text)");
  await db.raw("create table if not exists file (name varchar(99) primary key, content text)");
  await db.destroy();
}

async function work() {
  for (const queue = new Redis(REDIS_URL); ; ) {
    const [, name] = await queue.blpop("uploads", 0);
    await save(`${name}.out`, (await load(name)).toUpperCase());
    await db("upload").where({ name }).update({ worker: version });
  }
}

function serve() {
  const [app, queue] = [express(), new Redis(REDIS_URL)];
  app.get("/up", (_, response) => response.end());
  app.get("/", async (_, response) => {
    if (version === "broken") throw new Error("broken");
    response.json({ version, uploads: Object.fromEntries((await db("upload")).map((row) => [row.name, row.worker])) });
  });
  app.put("/uploads/:name", express.text(), async ({ params: { name }, body }, response) => {
    await save(name, body);
    await db("upload").insert({ name });
    await queue.rpush("uploads", name);
    response.end();
  });
  app.get("/files/:name", async (request, response) => response.send(await load(request.params.name)));
  app.listen(3000);
}

({ migrate, work, serve })[process.argv[2] ?? "serve"]();
