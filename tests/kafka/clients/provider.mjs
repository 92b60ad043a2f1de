// provider.mjs LIFETIME_S -- runs oauth2-mock-server, and prints its issuer. A token has the client's ID as its subject.
import { OAuth2Server } from "oauth2-mock-server";

const server = new OAuth2Server();
await server.issuer.keys.generate("RS256");
server.service.on("beforeTokenSigning", ({ payload }, request) => {
  const [client] = atob(request.headers.authorization.split(" ")[1]).split(":");
  Object.assign(payload, { sub: client, aud: "streamit", exp: payload.iat + Number(process.argv[2]) });
});
await server.start(0, "127.0.0.1");
console.log(server.issuer.url);
