// Logins at an issuer, their expiry, and the way back to a page after a logout.

import assert from "node:assert/strict";
import crypto from "node:crypto";
import fs from "node:fs";
import https from "node:https";
import Provider from "oidc-provider";
import { dir, go, kontiki, kubectl, open, press, run, runAll, see, until } from "./lab.mjs";

const ISSUER = "https://192.0.2.9:9443";
const DASHBOARD = "https://192.0.2.100:6443/dashboard/";
let tokenSeconds = 600;

/** A certified provider, with the client that the manual describes. Its login form takes any name. Returns its certificate. */
async function startIssuer() {
  await run(
    "openssl",
    `req -x509 -newkey rsa:2048 -nodes -subj /CN=issuer -addext subjectAltName=IP:192.0.2.9 -addext basicConstraints=CA:FALSE -keyout ${dir}/key -out ${dir}/cert`,
  );
  const [key, cert] = ["key", "cert"].map((name) => fs.readFileSync(`${dir}/${name}`, "utf8"));
  const provider = new Provider(ISSUER, {
    clients: [{ client_id: "kontiki", token_endpoint_auth_method: "none", redirect_uris: [DASHBOARD] }],
    clientBasedCORS: (_, origin) => origin === new URL(DASHBOARD).origin,
    jwks: { keys: [crypto.createPrivateKey(key).export({ format: "jwk" })] },
    claims: { openid: ["sub"], groups: ["groups"] },
    conformIdTokenClaims: false,
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, groups: ["readers"] }) }),
    ttl: { AccessToken: 600, Grant: 600, Interaction: 600, Session: 600, IdToken: () => tokenSeconds },
  });
  https.createServer({ key, cert }, provider.callback()).listen(9443).unref();
  return cert;
}

const logInAtIssuer = (page) => press(page, `Log in at ${new URL(ISSUER).host}`);

async function fillForm(page) {
  await page.getByPlaceholder("login").fill("tester");
  await page.getByPlaceholder("password").fill("any");
  await press(page, "Sign-in");
  await press(page, "Continue");
}

async function setClock(offset) {
  await kontiki(`lab set-clock master-1 --offset ${offset}`);
  // The timers of a running master do not follow its clock.
  await kontiki("lab restart master-1");
  await until("the master answers", () => kubectl("get --raw /readyz").catch(() => false));
}

await runAll({
  async "a user logs in at an issuer, arrives at the shared page, and leaves when the token expires"() {
    const issuer = { url: ISSUER, audiences: ["kontiki"], certificateAuthority: await startIssuer() };
    const claimMappings = { username: { claim: "sub", prefix: "oidc:" }, groups: { claim: "groups", prefix: "oidc:" } };
    const configuration = {
      apiVersion: "apiserver.config.k8s.io/v1",
      kind: "AuthenticationConfiguration",
      jwt: [{ issuer, claimMappings }],
    };
    fs.writeFileSync(`${dir}/patch`, JSON.stringify({ spec: { authentication: { configuration } } }));
    await kubectl("create clusterrolebinding readers --clusterrole=view --group=oidc:readers");
    await kubectl(`patch clusterconfig cluster --type=merge --patch-file=${dir}/patch`);
    await kontiki("upgrade status --wait");
    const page = await open(`${DASHBOARD.slice(0, -1)}#/services`);
    await logInAtIssuer(page);
    await page.getByRole("link", { name: "Cancel" }).click();
    await see(page.getByRole("alert"), "aborted");
    await go(page, "/services");
    await logInAtIssuer(page);
    await fillForm(page);
    await see(page, "oidc:tester");
    await page.getByRole("link", { name: "kubernetes" }).waitFor();
    assert.equal(page.url(), `${DASHBOARD}#/services`);

    await press(page, "Log out");
    tokenSeconds = 15;
    await logInAtIssuer(page);
    await see(page, "oidc:tester");
    await see(page, "The session has ended");
    await page.close();
  },

  async "Back shows nothing of a session that has ended"() {
    await kubectl("create secret generic treasure --from-literal=place=island");
    const page = await open(await kontiki("dashboard --no-browser"));
    const show = async () => {
      await go(page, "/secrets/default/treasure");
      await press(page, "Show place");
      await see(page, "island");
    };
    // Playwright does not follow a page out of the cache, so the page itself reports what it shows then.
    await page
      .context()
      .addInitScript(() =>
        addEventListener("pageshow", ({ persisted }) =>
          requestAnimationFrame(() => localStorage.setItem("shown", JSON.stringify({ persisted, text: document.body.innerText }))),
        ),
      );
    await page.locator(".user").waitFor();
    await page.reload();
    await show();
    const other = await page.context().newPage();
    await other.goto(DASHBOARD);
    await page.goto(`${DASHBOARD}licences.txt`);
    await press(other, "Log out");
    await other.evaluate(() => localStorage.removeItem("shown"));
    await page.bringToFront();
    await page.evaluate(() => void setTimeout(() => history.back()));
    const shown = async () => JSON.parse(await other.evaluate(() => localStorage.getItem("shown")));
    await until("the page is back", shown);
    assert.ok((await shown()).persisted, "it comes from the back/forward cache");
    assert.doesNotMatch((await shown()).text, /island|treasure/);
    await page.context().close();
  },

  async "a link expires after 15 minutes, and a session after 12 hours, which keeps what was typed"() {
    const page = await open(await kontiki("dashboard --no-browser"));
    await go(page, "/create");
    await page.getByRole("textbox", { name: "YAML" }).click();
    await page.keyboard.insertText("# before the night");
    const link = await kontiki("dashboard --no-browser");
    await setClock("16m");
    const late = await open(link);
    await see(late, "this link was used, or has expired");
    await late.close();
    await page.locator(".user").waitFor();
    await setClock("13h");
    await see(page, "The session has ended");
    await page.goto(await kontiki("dashboard --no-browser"));
    await page.getByRole("link", { name: "the text in Create" }).click();
    await see(page, "before the night");
  },
});
