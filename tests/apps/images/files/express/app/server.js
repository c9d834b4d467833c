const app = require("express")();
const knex = require("knex")(require("./knexfile"));

app.set("trust proxy", 1);
app.get("/records", async (request, response) => {
  const url = `${request.protocol}://${request.host}${request.path}`;
  response.json({ records: await knex("records").pluck("name"), url, client: request.ip });
});
app.post("/records", async (request, response) => {
  await knex("records").insert({ name: request.query.name });
  response.end();
});
app.listen(3000);
process.on("SIGTERM", () => process.exit());
