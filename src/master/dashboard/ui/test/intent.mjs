// The dashboard changes only what its user meant. kubectl is the reference.

import assert from "node:assert/strict";
import fs from "node:fs";
import { card, dir, downloaded, go, inspect, kontiki, kubectl, open, press, row, runAll, see, until } from "./lab.mjs";

const page = await open(await kontiki("dashboard --no-browser"));
await page.locator(".user").waitFor();
await kubectl("create namespace shop");
const get = async (what) => JSON.parse(await kubectl(`-n shop get ${what} -o json`));
const create = (...objects) => kubectl("-n shop create -f -", JSON.stringify({ apiVersion: "v1", kind: "List", items: objects }));
const editor = page.getByRole("textbox", { name: "YAML" });
const names = () => page.locator(".list tbody a").allInnerTexts();

async function paste(text) {
  await page.evaluate((text) => navigator.clipboard.writeText(text), text);
  await page.keyboard.press("Control+v");
}

async function replaceLine(start, text) {
  await editor.locator(".cm-line").filter({ hasText: start }).click();
  for (const key of ["End", "Shift+Home"]) await page.keyboard.press(key);
  await paste(text);
}

async function openCreate() {
  await go(page, "/");
  await editor.waitFor({ state: "detached" });
  await go(page, "/create?ns=shop");
  await editor.click();
}

async function reviewAndApply(result) {
  await press(page, "Review changes");
  await press(page, "Apply");
  await see(page, result);
}

async function give(user, role, scope) {
  await page.getByLabel("User name").fill(user);
  await page.getByRole("combobox", { name: "Role" }).selectOption(role);
  if (scope) await page.getByLabel("Applies to").selectOption({ label: scope });
  await press(page, "Create and download the kubeconfig");
}

const bindingsOf = async (user) =>
  (await kubectl("get rolebindings,clusterrolebindings -A -o name")).split("\n").filter((name) => name.includes(`kontiki:${user}:`));

await runAll({
  async "Create stores what kubectl stores"() {
    const words = [".", "e2", "E5", "-.", "1.2.3", "0x", "1e", "12:30", "2026-01-01", "=", "+", "0b2", "_1"];
    const manifest = (name) =>
      `apiVersion: v1\nkind: ConfigMap\nmetadata: {name: ${name}, labels: {tier: e2}}\ndata:\n${words.map((word, i) => `  k${i}: ${word}\n`).join("")}`;
    await kubectl("-n shop create -f -", manifest("reference"));
    await openCreate();
    await page.keyboard.press("Control+a");
    await paste(manifest("pasted"));
    await reviewAndApply("1 created");
    await openCreate();
    const choose = (buffer) => page.getByLabel("Open files").setInputFiles({ name: "a.yaml", mimeType: "text/yaml", buffer });
    await choose(Buffer.from("data: {a: café}", "latin1"));
    await see(page, "a.yaml has bytes that are not text");
    await choose(Buffer.from(`\ufeff${manifest("powershell").replaceAll("\n", "\r\n")}`, "utf16le"));
    await see(page, "name: powershell");
    await reviewAndApply("1 created");
    const [reference, ...others] = (await get("configmaps reference pasted powershell")).items.map((o) => [o.metadata.labels, o.data]);
    assert.deepEqual(others, [reference, reference]);
  },

  async "an edit of a list keeps all its other texts"() {
    const args = [
      ...". e2 0O17 0X1F 1_0 1e3 1_e3 .inf -0 y Off null ~ 100m 1Gi 0b1 << - --- --a=b a: #a *a &a !a @a %a [a {a 'a \"a é 😀".split(" "),
      ...[
        "",
        " a",
        "a ",
        "a: b",
        "a #b",
        "- a",
        "a\tb",
        "a\n",
        "a\nb",
        "a\n\n",
        "\na",
        " a\nb",
        "a\n  b \n\n\tc\n",
        "a\n---\n# b",
        "a\r\nb",
      ],
      ...["a\n ", "a\n\tb", "\ta\nb", "a\u0085b", "a\u2028b\n", "\ufeffa", "a\u007f\u001bb"],
    ];
    const template = { spec: { containers: [{ name: "a", image: "before", args }] } };
    await create({ apiVersion: "v1", kind: "PodTemplate", metadata: { name: "texts" }, template });
    await page.setViewportSize({ width: 1280, height: 2600 });
    await go(page, "/podtemplates/shop/texts?tab=yaml");
    await replaceLine("image: before", "image: E5");
    await reviewAndApply("Details");
    await page.setViewportSize({ width: 1280, height: 860 });
    const [container] = (await get("podtemplate texts")).template.spec.containers;
    assert.deepEqual([container.image, container.args], ["E5", args]);
  },

  async "a Secret is edited as the text that it shows"() {
    const data = { password: btoa("old"), gone: btoa("a"), marked: "77u/YQ0K", key: "/wA=" };
    await create({ apiVersion: "v1", kind: "Secret", metadata: { name: "login" }, data });
    await go(page, "/secrets/shop/login");
    await page.getByRole("link", { name: "Edit" }).click();
    await replaceLine("password:", "password: 12345");
    await press(page, "Review changes");
    await see(page, "stringData.password is not a text");
    await replaceLine("password:", "password: Summer2027ab");
    await replaceLine("gone:", "added: größer");
    await inspect(page, "secret-editor");
    await reviewAndApply("Details");
    const { gone: _, ...kept } = data;
    assert.deepEqual((await get("secret login")).data, { ...kept, password: btoa("Summer2027ab"), added: "Z3LDtsOfZXI=" });
    await page.getByRole("link", { name: "Edit" }).click();
    await replaceLine("key:", "key: Summer2027ab");
    await press(page, "Review changes");
    await see(page, "data.key is read as base64, and stored as binary bytes");
    await inspect(page, "secret-review");
    await press(page, "Back to the editor");
    await press(page, "Discard");
  },

  async "a link or a selector lists exactly its pods"() {
    const pod = (name, app, nodeName) => ({
      ...{ apiVersion: "v1", kind: "Pod", metadata: { name, labels: { app } } },
      spec: { nodeName, containers: [{ name: "a", image: "a" }] },
    });
    await until("pods are admitted", async () => (await kubectl("-n shop get serviceaccounts")).includes("default"));
    const own = Array.from({ length: 35 }, (_, index) => pod(`own-${index}`, "web", "fake-1"));
    const nodes = ["fake-1", "fake-10"].map((name) => ({ apiVersion: "v1", kind: "Node", metadata: { name } }));
    const selector = { matchExpressions: [{ key: "app", operator: "In", values: ["api", "none"] }] };
    const { metadata, spec } = pod("", "none");
    const set = {
      apiVersion: "apps/v1",
      kind: "Deployment",
      metadata: { name: "api" },
      spec: { replicas: 0, selector, template: { metadata, spec } },
    };
    await create(...nodes, ...own, pod("api", "api", "fake-10"), pod("fake-1-tool", "api-2", "fake-10"), set);
    const shows = (...expected) => until(`it lists ${expected}`, async () => String(await names()) === String(expected));
    await go(page, "/nodes/fake-1");
    await page.getByRole("link", { name: "Show all 35" }).click();
    await page.getByLabel("Select all").check();
    assert.equal(await page.locator(".title [role=status]").innerText(), "35 · 35 selected");
    await inspect(page, "pods-of-node");
    await go(page, "/deployments.apps/shop/api");
    await card(page, "Details").getByRole("link", { name: "app in" }).click();
    await shows("api");
    await page.getByRole("link", { name: "Show all" }).click();
    for (const [filter, ...expected] of [
      ["app==api", "api"],
      ["app in (api, api-2)", "api", "fake-1-tool"],
      ["app, app notin (web,api)", "fake-1-tool"],
      ["!none, app != web", "api", "fake-1-tool"],
      ["tool", "fake-1-tool"],
    ]) {
      await page.getByRole("searchbox").fill(filter);
      await shows(...expected);
    }
  },

  async "a rollback has the result of kubectl rollout undo"() {
    const results = [];
    for (const name of ["by-kubectl", "by-page"]) {
      const revision = (number) =>
        until(`revision ${number}`, async () => (await kubectl(`-n shop rollout history deployment/${name}`)).includes(`\n${number} `));
      await kubectl(`-n shop create deployment ${name} --image=good --replicas=0`);
      await kubectl(`-n shop annotate deployment ${name} kubernetes.io/change-cause=good`);
      await until("it has the cause", async () => (await kubectl(`-n shop rollout history deployment/${name}`)).includes("good"));
      const annotations = { "kubernetes.io/change-cause": "bad", ticket: "7" };
      await kubectl(
        `-n shop patch deployment ${name} -p ${JSON.stringify({ metadata: { annotations }, spec: { template: { metadata: { annotations } } } })}`,
      );
      await revision(2);
      if (name === "by-kubectl") await kubectl(`-n shop rollout undo deployment/${name}`);
      else {
        await go(page, `/deployments.apps/shop/${name}?tab=history`);
        await press(page, "Roll back to revision 1");
        await inspect(page, "rollback-cause");
        await press(page.getByRole("dialog"), "Roll back");
      }
      await revision(3);
      const history = await kubectl(`-n shop rollout history deployment/${name}`);
      const { "deployment.kubernetes.io/revision": _, ...own } = (await get(`deployment ${name}`)).metadata.annotations;
      results.push([history.replace(name, ""), own]);
    }
    assert.deepEqual(results[1], results[0]);
  },

  async "a role applies to the whole cluster only by a choice and a confirmation"() {
    await kubectl("create namespace gone");
    await go(page, "/access?ns=gone");
    await until("it is preselected", async () => (await page.getByLabel("Applies to").inputValue()) === "gone");
    await kubectl("delete namespace gone");
    await until("it is not offered", async () => !(await page.getByLabel("Applies to").innerText()).includes("gone"));
    const isRefused = () => page.getByLabel("Applies to").evaluate((select) => select.validity.valueMissing);
    await give("ann", "edit");
    assert.ok(await isRefused());
    await page.locator("header option:checked").getByText("gone (does not exist)").waitFor({ state: "attached" });
    await go(page, "/access");
    await page.reload();
    await give("ann", "edit");
    assert.ok(await isRefused());
    await give("ann", "edit", "The whole cluster");
    await see(page.getByRole("dialog"), "Give ann the role edit in the whole cluster?");
    await inspect(page, "grant-cluster");
    assert.deepEqual(await bindingsOf("ann"), []);
    await downloaded(page, () => press(page, "Give access"));
    assert.match(String(await bindingsOf("ann")), /^clusterrolebinding/);
  },

  async "the table of users follows certificates, revocations and groups"() {
    await go(page, "/access");
    const users = card(page, "Users");
    const issue = async (line) => fs.writeFileSync(`${dir}/user`, await kontiki(`kubeconfig create ${line}`));
    await kubectl("-n shop create rolebinding team --clusterrole=view --group=team");
    await issue("bob --group team --ttl 240h");
    await see(row(users, "bob"), "view in shop (group team)");
    await see(row(card(page, "Groups"), "team"), "view in shop");
    await kontiki("certs revoke bob");
    await see(row(users, "bob"), "revoked");
    await issue("bob --ttl 120h");
    await see(row(users, "bob"), /expires in [45]d/);
    assert.doesNotMatch(await row(users, "bob").innerText(), /revoked|team/);

    await issue("eve");
    await kontiki("certs revoke eve");
    await kubectl("-n shop create rolebinding eve --clusterrole=view --user=eve");
    await see(row(users, "eve"), "view in shop");
    await see(row(users, "eve"), "revoked");
    await inspect(page, "users");
  },

  async "a reload does not interrupt a revocation"() {
    await kontiki("kubeconfig create joe --role edit -n shop");
    await go(page, "/access");
    await see(row(page, "joe"), "edit in shop");
    await press(page, "Revoke joe");
    await press(page.getByRole("dialog"), "Revoke");
    await page.reload();
    await see(row(page, "joe"), "revoked");
    await until("the role is removed", async () => !(await bindingsOf("joe")).length, 10000);
  },

  async "a logout ends the sessions of all tabs, also if the master hangs"() {
    const first = await open(await kontiki("dashboard --no-browser"));
    const tokenOf = async (tab) => {
      await tab.locator(".user").waitFor();
      return tab.evaluate(() => localStorage.token);
    };
    const tokens = [await tokenOf(first)];
    const second = await first.context().newPage();
    await second.goto(await kontiki("dashboard --no-browser"));
    tokens.push(await tokenOf(second));
    assert.notEqual(tokens[0], tokens[1]);
    await go(first, "/secrets");
    await first.context().route(/\/dashboard\/(api\/session|sessions)$/, () => {});
    await press(second, "Log out");
    for (const tab of [first, second]) await see(tab, "Log in to Kontiki");
    await see(second, "has not confirmed the end of the session");
    await inspect(second, "logout-pending");
    const stored = await second.evaluate(() => JSON.stringify(localStorage));
    assert.ok(tokens.every((token) => !stored.includes(token.split(".").at(-1))));
    await first.close();
    await second.context().unrouteAll({ behavior: "ignoreErrors" });
    await second.reload();
    await see(second, "Log in to Kontiki");
    const status = (token) =>
      fetch("/api/v1/secrets", { headers: { Authorization: `Bearer ${token}` } }).then(({ status }) => status, String);
    for (const token of tokens) await until("the session has ended", async () => (await second.evaluate(status, token)) === 401);
    await second.close();
  },
});
