exports.up = (knex) => knex.schema.createTable("records", (table) => table.string("name").primary());
exports.down = (knex) => knex.schema.dropTable("records");
