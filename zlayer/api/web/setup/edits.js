// The changes that forms make, each in two ways: as an edit of the deployment's file, and as lines for the user's own
// files. Pure. `file`: the editor's file as data; `values`: those of the form.

import { readDomain } from "./form.js";

export const DATABASES = {
  postgres: { title: "PostgreSQL 17", version: "17", folder: "/var/lib/postgresql/data", env: { POSTGRES_PASSWORD: "PASSWORD" }, url: "postgres://postgres:PASSWORD@HOST:5432/postgres" },
  mysql: { title: "MySQL 8.4", version: "8.4", folder: "/var/lib/mysql", env: { MYSQL_ROOT_PASSWORD: "PASSWORD", MYSQL_DATABASE: "app" }, url: "mysql://root:PASSWORD@HOST:3306/app" },
  mariadb: { title: "MariaDB 11.4", version: "11.4", folder: "/var/lib/mysql", env: { MARIADB_ROOT_PASSWORD: "PASSWORD", MARIADB_DATABASE: "app" }, url: "mysql://root:PASSWORD@HOST:3306/app" },
  redis: { title: "Redis 7", version: "7", folder: "/data", env: {}, url: "redis://HOST:6379/0" },
};

const DATABASE_PORTS = [3306, 5432, 6379, 27017];

const isWeb = ({ protocol }) => ["http", "https"].includes(protocol);
// A compose file does not say which of its ports speak HTTP
const mayBeWeb = (one, service) => isWeb(one) || (service.like_docker && one.protocol === "tcp" && !DATABASE_PORTS.includes(one.port));
export const isDatabase = (service) => Object.keys(DATABASES).some((key) => key in service);

// The endpoints that can get a domain, as SERVICE/ENDPOINT, the public ones first.
export const listWebEndpoints = (file) =>
  Object.entries(file.services)
    .flatMap(([name, service]) => (service.endpoints ?? []).filter((one) => mayBeWeb(one, service)).map((one) => ({ ...one, id: `${name}/${one.name}` })))
    .sort((one, other) => (other.expose === "public") - (one.expose === "public") || isWeb(other) - isWeb(one));

function findEndpoint(file, id) {
  const [service, name] = id.split("/");
  return [service, file.services[service].endpoints.find((one) => one.name === name)];
}

// Each of these returns the changed fields by service. A map is merged over the service's; anything else replaces.
export const CHANGES = {
  domain(file, { domain, endpoint: id }) {
    const [service, endpoint] = findEndpoint(file, id);
    const hosts = [...new Set([endpoint.host ?? [], readDomain(domain)].flat())];
    const { listen, ...atUsualPort } = endpoint;
    // An endpoint that has hosts already keeps serving them as before
    const changed = endpoint.host ? { ...endpoint, host: hosts } : { ...atUsualPort, protocol: "https", expose: "public", host: hosts[0] };
    return { [service]: { endpoints: file.services[service].endpoints.map((one) => (one === endpoint ? changed : one)) } };
  },
  memory: (file, { service, memory }) => ({ [service]: { resources: { memory: `${Number(memory)}Mi` } } }),
  database(file, { engine, name, service, variable }) {
    if (Object.hasOwn(file.services, name)) throw new Error(`There is a service ${name} already. Choose another name.`);
    const client = service && { [service]: { env: { [variable]: `\${URL:${name}}` } } };
    return { [name]: { [engine]: DATABASES[engine].version }, ...client };
  },
};

const isMap = (value) => value?.constructor === Object;

const merge = (base, change) =>
  isMap(base) && isMap(change) ? { ...base, ...Object.fromEntries(Object.entries(change).map(([key, value]) => [key, merge(base[key], value)])) } : change;

export const applyChange = (file, services) => merge(file, { services });

// Returns the lines for a compose file. Its domains are in zlayer.yaml, so the domain's lines are for that file.
export function composeLines(kind, file, values) {
  if (kind === "memory") return writeYaml({ services: { [values.service]: { mem_limit: `${Number(values.memory)}m` } } });
  if (kind === "domain") return writeYaml({ compose: { hosts: [hostOption(file, values)] } });
  const { name, engine, service, variable } = values;
  const { version, folder, env, url } = DATABASES[engine];
  const fill = (text) => text.replace("HOST", name).replace("PASSWORD", `\${${passwordVariable(name)}}`);
  const environment = Object.fromEntries(Object.entries(env).map(([key, value]) => [key, fill(value)]));
  const database = { image: `${engine}:${version}`, ...(needsPassword(engine) && { environment }), volumes: [`${name}:${folder}`] };
  const client = service && { [service]: { environment: { [variable]: fill(url) }, depends_on: [name] } };
  return writeYaml({ services: { ...client, [name]: database }, volumes: { [name]: {} } });
}

export const needsPassword = (engine) => DATABASES[engine].url.includes("PASSWORD");
export const passwordVariable = (name) => `${name.toUpperCase().replaceAll("-", "_")}_PASSWORD`;

// The value of `zlayer ship --host`.
export function hostOption(file, { domain, endpoint: id }) {
  const [service, { port }] = findEndpoint(file, id);
  return `${service}:${port}=${readDomain(domain)}`;
}

const PLAIN = /^(?!(true|false|null|yes|no|on|off)$)[a-z_][\w.-]*$|^\d+[a-z]{1,2}$/i; // needs no quotes

export function writeYaml(map, indent = "") {
  const line = ([key, value]) => {
    if (isMap(value) && Object.keys(value).length) return `${indent}${key}:\n${writeYaml(value, `${indent}  `)}`;
    if (Array.isArray(value)) return [`${indent}${key}:`, ...value.map((one) => `${indent}  - ${writeFlow(one)}`)].join("\n");
    return `${indent}${key}: ${writeFlow(value)}`;
  };
  return Object.entries(map).map(line).join("\n");
}

function writeFlow(value) {
  if (Array.isArray(value)) return `[${value.map(writeFlow).join(", ")}]`;
  if (isMap(value)) return `{${Object.entries(value).map(([key, one]) => `${writeFlow(key)}: ${writeFlow(one)}`).join(", ")}}`;
  return typeof value === "string" && PLAIN.test(value) ? value : JSON.stringify(value);
}
