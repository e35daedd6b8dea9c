// npm's oidc-provider with rotating refresh tokens, and an event stream that accepts its access tokens.
// Usage: node oidc_provider.cjs PORT REDIRECT_URI. The routes below /test are for test_oidc_provider.py.
const http = require("node:http");
const { pathToFileURL } = require("node:url");
const { WebSocketServer } = require("ws");

const [port, redirectUri] = process.argv.slice(2);
const issuer = `http://127.0.0.1:${port}`;

// pydrm backs off from connections that last under 5 s, so a shorter life would make each refresh slower than the last.
const TOKEN_S = 10;

// Every account has the events 1 to `newest`.
const record = { newest: 0, refreshes: {}, errors: [], revoked: 0, isHolding: false };
let heldAccount, release;

function recordTokenRequests(provider) {
  provider.on("grant.error", (context, error) => record.errors.push(error.error_detail ?? error.error));
  provider.on("grant.revoked", () => record.revoked++);
  provider.use(async (context, next) => {
    await next();
    const account = context.oidc?.entities.RotatedRefreshToken?.accountId;
    if (account === undefined) return;
    record.refreshes[account] = (record.refreshes[account] ?? 0) + 1;
    // The old token is spent now, and only this response has the new one.
    if (account !== heldAccount) return;
    record.isHolding = true;
    await new Promise((resolve) => (release = resolve));
  });
}

function control(request, response) {
  const [action, account] = request.url.split("/").slice(2);
  if (action === "emit") record.newest++;
  if (action === "hold") heldAccount = account;
  if (action === "release") {
    [heldAccount, record.isHolding] = [undefined, false];
    release();
  }
  response.setHeader("Content-Type", "application/json").end(JSON.stringify(record));
}

function stream(socket, token, position) {
  const timer = setInterval(() => {
    if (token.isExpired) return socket.close(4001, "token expired");
    while (position < record.newest) socket.send(JSON.stringify({ seq: ++position, owner: token.accountId }));
  }, 50);
  socket.on("close", () => clearInterval(timer)).on("error", () => {});
}

async function main() {
  // Unlike `import`, `require.resolve` looks in NODE_PATH.
  const { default: Provider } = await import(pathToFileURL(require.resolve("oidc-provider")));
  const provider = new Provider(issuer, {
    clients: [
      {
        client_id: "links",
        client_secret: "the-secret",
        grant_types: ["authorization_code", "refresh_token"],
        redirect_uris: [redirectUri],
      },
    ],
    routes: { authorization: "/authorize" },
    pkce: { required: () => true },
    rotateRefreshToken: true,
    clockTolerance: 0,
    ttl: { AccessToken: TOKEN_S },
  });
  recordTokenRequests(provider);

  const [oidc, sockets] = [provider.callback(), new WebSocketServer({ noServer: true })];
  const server = http.createServer((request, response) =>
    (request.url.startsWith("/test/") ? control : oidc)(request, response),
  );
  server.on("upgrade", async (request, connection, head) => {
    connection.on("error", () => {});
    const token = await provider.AccessToken.find(request.headers.authorization.replace("Bearer ", ""));
    if (!token) return connection.end("HTTP/1.1 401 Unauthorized\r\nContent-Length: 0\r\n\r\n");
    const after = Number(new URL(request.url, issuer).searchParams.get("after"));
    sockets.handleUpgrade(request, connection, head, (socket) => stream(socket, token, after));
  });
  server.listen(Number(port), "127.0.0.1");
}

main();
