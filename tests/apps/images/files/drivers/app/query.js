// Prints the result of QUERY at URL. Argument: the driver.
const { URL: url, QUERY: query } = process.env;
const drivers = {
  pg: async () => (await new (require("pg").Pool)({ connectionString: url }).query(query)).rows[0].name,
  mysql2: async () => (await require("mysql2/promise").createPool(url).query(query))[0][0].name,
  ioredis: () => new (require("ioredis"))(url).call(...query.split(" ")),
};
drivers[process.argv[2]]().then((name) => {
  console.log(name);
  process.exit();
});
