import assert from "node:assert/strict";
import crypto from "node:crypto";
import fs from "node:fs";
import https from "node:https";
import { dir, go, kontiki, kubectl, open, press, run, runAll, see } from "./lab.mjs";

const PODS = 10000;
const ISSUER = "https://192.0.2.9:9443";

/** An issuer that logs every browser in as one user, if it has the verifier of PKCE. */
async function startIssuer() {
  await run(
    "openssl",
    `req -x509 -newkey rsa:2048 -nodes -subj /CN=issuer -addext subjectAltName=IP:192.0.2.9 -addext basicConstraints=CA:FALSE -keyout ${dir}/key -out ${dir}/cert`,
  );
  const [key, cert] = ["key", "cert"].map((name) => fs.readFileSync(`${dir}/${name}`, "utf8"));
  const encode = (value) => Buffer.from(JSON.stringify(value)).toString("base64url");
  let login;
  const server = https.createServer({ key, cert }, async (request, response) => {
    const url = new URL(request.url, ISSUER);
    const json = (value) =>
      response.writeHead(200, { "Content-Type": "application/json", "Access-Control-Allow-Origin": "*" }).end(JSON.stringify(value));
    if (url.pathname === "/keys")
      return json({ keys: [{ ...crypto.createPublicKey(key).export({ format: "jwk" }), alg: "RS256", kid: "1" }] });
    if (url.pathname === "/authorize") {
      login = Object.fromEntries(url.searchParams);
      return response.writeHead(302, { Location: `${login.redirect_uri}?code=1&state=${login.state}` }).end();
    }
    if (url.pathname !== "/token") {
      return json({
        issuer: ISSUER,
        jwks_uri: `${ISSUER}/keys`,
        authorization_endpoint: `${ISSUER}/authorize`,
        token_endpoint: `${ISSUER}/token`,
      });
    }
    const verifier = new URLSearchParams(String(Buffer.concat(await request.toArray()))).get("code_verifier");
    assert.equal(crypto.createHash("sha256").update(verifier).digest("base64url"), login.code_challenge);
    const claims = { iss: ISSUER, aud: login.client_id, sub: "tester", nonce: login.nonce, exp: Math.floor(Date.now() / 1000) + 600 };
    const signed = `${encode({ alg: "RS256", kid: "1" })}.${encode(claims)}`;
    json({
      access_token: "unused",
      token_type: "Bearer",
      id_token: `${signed}.${crypto.sign("sha256", Buffer.from(signed), key).toString("base64url")}`,
    });
  });
  server.listen(9443).unref();
  return cert;
}

await runAll({
  async "a user logs in at an issuer, and arrives at the shared page"() {
    const issuer = { url: ISSUER, audiences: ["kontiki"], certificateAuthority: await startIssuer() };
    const jwt = [{ issuer, claimMappings: { username: { claim: "sub", prefix: "oidc:" } } }];
    const configuration = { apiVersion: "apiserver.config.k8s.io/v1", kind: "AuthenticationConfiguration", jwt };
    fs.writeFileSync(`${dir}/patch`, JSON.stringify({ spec: { authentication: { configuration } } }));
    await kubectl("create clusterrolebinding tester --clusterrole=view --user=oidc:tester");
    await kubectl(`patch clusterconfig cluster --type=merge --patch-file=${dir}/patch`);
    await kontiki("upgrade status --wait");
    const page = await open("https://192.0.2.100:6443/dashboard#/services");
    await press(page, `Log in at ${new URL(ISSUER).host}`);
    await see(page, "oidc:tester");
    await page.getByRole("link", { name: "kubernetes" }).waitFor();
    await page.close();
  },

  async "a list of many pods has only those in view"() {
    const pod = (_, number) =>
      `{apiVersion: v1, kind: Pod, metadata: {name: pod-${PODS + number}}, spec: {schedulerName: none, containers: [{name: a, image: a}]}}\n---\n`;
    const all = Array.from({ length: PODS }, pod);
    await Promise.all([0, 1, 2, 3].map((part) => kontiki("apply -f -", all.filter((_, index) => index % 4 === part).join(""))));
    const page = await open(await kontiki("dashboard --no-browser"));
    await go(page, "/pods");
    await see(page, `pod-${PODS}`);
    const frames = await page.locator(".list").evaluate(async (list) => {
      const times = [];
      for (let frame = 0; frame < 200; frame++) {
        list.scrollTop += 120;
        times.push(await new Promise(requestAnimationFrame));
      }
      list.scrollTop = list.scrollHeight;
      return times
        .slice(1)
        .map((time, index) => time - times[index])
        .sort((a, b) => a - b);
    });
    console.log(`frames: median ${frames[100].toFixed(0)} ms, 95th percentile ${frames[189].toFixed(0)} ms`);
    await see(page, `pod-${2 * PODS - 1}`);
    assert.ok((await page.locator("tr").count()) < 100);
  },
});
