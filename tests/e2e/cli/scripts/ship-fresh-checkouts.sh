# Needs Node.js
# A CI job creates a deployment, and ships each commit from a fresh checkout. The app has uploads, writes its schema at
# each start, and gets a front end later.
job() { commit; (cd "$(mktemp -d -p ~)"; git clone -q ~/shop; cd shop; zlayer ship --yes --builder buildah); }
echo 22 >.nvmrc
echo '{"scripts": {"start": "node server.js"}}' >package.json
cat >server.js <<'END'
const fs = require("node:fs"), version = "one";
const takeFiles = () => multer({dest: "uploads"});
fs.writeFileSync("schema.gql", "type Query");
require("node:http").createServer((request, response) => {
  if (request.method === "POST") fs.writeFileSync("uploads/cat.png", "picture");
  response.end(`${version} ${process.env.API_TOKEN} ${fs.readdirSync("uploads")}`);
}).listen(process.env.PORT);
process.on("SIGTERM", () => process.exit());
END
echo first | zlayer secret set shop.API_TOKEN --grant shop
job; see page /api/pictures -XPOST
sed -i 's/"one"/"two"/' server.js
job; see page /api/pictures
echo second | zlayer secret set shop.API_TOKEN
zlayer rollout status shop; see page /api/pictures
zlayer stop shop; zlayer start shop; see page /api/pictures
mkdir -p client/src; (cd client; write_site 'mkdir dist && cp index.html dist')
echo front >client/index.html; echo 'fetch("/api/pictures")' >client/src/main.js
job; see page /api/pictures
zlayer down shop --yes; echo again >client/index.html
job; see page /api/pictures
