// The addresses of services as the browser reaches them.
//
// Behind NAT, as at many providers, a server only knows its private address. A public endpoint listens on all addresses
// unless the deployment file or a setting names one, so the page shows the host at which the user reaches the API.
// `zlayer/cli/public_address.py` does the same for commands.

const LOOPBACK = /^(localhost|127\..+|\[::1\])$/;
const PRIVATE_4 = /^(10|127|169\.254|192\.168|172\.(1[6-9]|2\d|3[01])|100\.(6[4-9]|[7-9]\d|1[01]\d|12[0-7]))\.[\d.]+$/;
const PRIVATE_6 = /^\[(::1\]|f[cd]|fe[89ab])/i;

// The host at which the user reaches the API; `zlayer ui` relays it to a loopback address, and adds the host to its link.
export const reachedHost = () =>
  LOOPBACK.test(location.hostname) ? new URLSearchParams(location.search).get("host") : location.hostname;

// Returns a URL or host:port with the reached host in place of a private IP address.
export function addressFromHere(address) {
  const reached = reachedHost();
  const [, shown] = /^(?:\w+:\/\/)?(\[[^\]]+\]|[^:/]+)/.exec(address) ?? [];
  const isPrivate = PRIVATE_4.test(shown) || PRIVATE_6.test(shown);
  return reached && isPrivate ? address.replace(shown, () => reached) : address;
}
