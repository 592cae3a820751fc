import assert from "node:assert/strict";
import { dir, go, inspect, kontiki, kubectl, open, openAs, press, runAll, see, until } from "./lab.mjs";

const HOSTILE = "<img src=x onerror=alert(1)>";
const FIRST_PAGE_BYTES_MAX = 500000;

await kubectl("apply -f shop.yaml");
const link = await kontiki("dashboard --no-browser");
const page = await open(link);
const web = (field) => kubectl(`-n shop get deployment web -o jsonpath={${field}}`);

async function act(title) {
  await press(page.locator("main"), title);
  if (title === "Scale") await page.getByRole("spinbutton").fill("3");
  await press(page.getByRole("dialog"), title);
}

await runAll({
  async "a link logs in once"() {
    await see(page, "The cluster is healthy");
    await see(page, "leader");
    assert.ok(!page.url().includes("link="));
    const loaded = await page.evaluate(() =>
      performance
        .getEntries()
        .filter((entry) => entry.name.startsWith("http"))
        .map((entry) => [entry.name, entry.transferSize]),
    );
    assert.ok(loaded.some(([, bytes]) => bytes > 0));
    assert.ok(loaded.every(([url]) => new URL(url).origin === new URL(link).origin));
    assert.ok(loaded.reduce((sum, [, bytes]) => sum + bytes, 0) < FIRST_PAGE_BYTES_MAX);
    const second = await open(link);
    await see(second, "this link was used");
    await inspect(second, "login");
    await second.close();
  },

  async "the first page fits both themes and a phone"() {
    await see(page, "CreateContainerConfigError");
    await see(page, /\d of \d+ cores/);
    await inspect(page, "overview");
    const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
    const light = await background();
    await press(page, "Theme");
    assert.notEqual(await background(), light);
    await page.evaluate(() => (document.documentElement.dataset.theme = localStorage.theme = ""));
    await page.setViewportSize({ width: 375, height: 760 });
    await inspect(page, "phone");
    await page.setViewportSize({ width: 1280, height: 860 });
  },

  async "the keyboard finds an object, whose page explains it"() {
    await page.keyboard.press("Control+k");
    await page.getByRole("combobox", { name: "Kind or name" }).fill("checkout deploy");
    await page.getByRole("option", { name: "checkout" }).waitFor();
    await inspect(page, "search");
    await page.keyboard.press("Enter");
    await page
      .getByLabel("Explanation")
      .getByText(JSON.parse(await kontiki("get --raw /kontiki/v1/why?object=deploy/checkout&namespace=shop")).message)
      .waitFor();
    await page.getByLabel("Explanation").getByText('"payment" not found').waitFor();
    await inspect(page, "why");
  },

  async "a Deployment is a picture, and can be scaled, restarted and rolled back"() {
    await go(page, "/deployments.apps/shop/web");
    await act("Scale");
    await see(page, "Deployment · 3/3");
    await act("Restart");
    await until("it restarts", () => web(".spec.template.metadata.annotations"));
    await see(page, "ReplicaSet · 0/0");
    await see(page, "No problems found");
    await page.getByRole("link", { name: /Ingress\s*storefront/ }).waitFor();
    await inspect(page, "deployment");
    await page.getByRole("link", { name: "History" }).click();
    await press(page, "Roll back to revision 1");
    await press(page.getByRole("dialog"), "Roll back");
    await until("it has the first template", async () => !(await web(".spec.template.metadata.annotations")));
  },

  async "YAML is applied after its diff, and a conflict is shown"() {
    await kubectl("-n shop create configmap prices --from-literal=apple=1 --from-literal=fresh=yes");
    await go(page, "/configmaps/prices");
    await see(page, "not the address");
    await go(page, "/configmaps/shop/prices?tab=yaml");
    await page.getByRole("textbox", { name: "YAML" }).getByText("apple").click();
    for (const key of ["End", "ArrowLeft", "Backspace", "2"]) await page.keyboard.press(key);
    await press(page, "Review changes");
    await see(page, "takes fields over");
    await page.locator(".cm-deletedChunk").getByText('apple: "1"').waitFor();
    await inspect(page, "diff");
    const data = () => kubectl("-n shop get configmap prices -o jsonpath={.data}");
    assert.equal(await data(), '{"apple":"1","fresh":"yes"}');
    await press(page, "Apply");
    await see(page, "Details");
    assert.equal(await data(), '{"apple":"2","fresh":"yes"}');
    await go(page, "/configmaps/shop/prices?tab=yaml");
    await page.getByRole("textbox", { name: "YAML" }).getByText("fresh").click();
    for (const key of ["End", "Shift+Home", "Backspace"]) await page.keyboard.press(key);
    await press(page, "Review changes");
    await press(page, "Apply");
    await see(page, "Details");
    assert.equal(await data(), '{"apple":"2"}');
    await act("Delete");
    await until("it is deleted", async () => !(await kubectl("-n shop get configmaps")).includes("prices"));
  },

  async "an edit leaves concurrent writes and the fields of other managers alone"() {
    const helm = (data) =>
      kubectl(
        "-n shop apply --server-side --field-manager=helm -f -",
        JSON.stringify({ apiVersion: "v1", kind: "ConfigMap", metadata: { name: "stock" }, data }),
      );
    const data = async () => JSON.parse(await kubectl("-n shop get configmap stock -o jsonpath={.data}"));
    const review = async (key, digit) => {
      await go(page, "/configmaps/shop/stock?tab=yaml");
      await page.getByRole("textbox", { name: "YAML" }).getByText(key).click();
      for (const stroke of ["End", "ArrowLeft", "Backspace", digit]) await page.keyboard.press(stroke);
      await press(page, "Review changes");
      await see(page, "takes fields over");
    };
    await helm({ apple: "1", pear: "1", plum: "1" });
    await review("apple", "2");
    await helm({ apple: "1", pear: "3", plum: "1" });
    await press(page, "Apply");
    await see(page, "Details");
    assert.deepEqual(await data(), { apple: "2", pear: "3", plum: "1" });
    await review("plum", "4");
    await helm({ apple: "2", pear: "5", plum: "5" });
    await press(page, "Apply");
    await see(page, ".data.plum has changed");
    assert.deepEqual(await data(), { apple: "2", pear: "5", plum: "5" });
    await press(page, "Back to the editor");
    await press(page, "Discard");
  },

  async "any kind is live, and hostile texts stay text"() {
    await go(page, "/clusterroles.rbac.authorization.k8s.io?q=onerror");
    await see(page, "None matches the filter.");
    await kubectl(
      "create -f -",
      JSON.stringify({ apiVersion: "rbac.authorization.k8s.io/v1", kind: "ClusterRole", metadata: { name: `${HOSTILE}#?&,+` } }),
    );
    await page.getByRole("link", { name: HOSTILE }).click();
    await see(page, "Created");
    await go(page, "/pods/default/outsider?tab=logs");
    await see(page, HOSTILE);
    assert.equal(await page.locator("img").count(), 0);
    await inspect(page, "logs");
    await go(page, "/pods");
    await see(page, "outsider");
    await inspect(page, "pods");
  },

  async "a shell runs in a container"() {
    await go(page, "/pods/default/outsider?tab=shell");
    await press(page, "Open a shell");
    await page.locator(".xterm-rows").getByText("#").waitFor();
    await page.keyboard.type("echo $((6 * 7))x\n");
    await page.locator(".xterm-rows").getByText("42x").waitFor();
    await inspect(page, "shell");
    await page.keyboard.type("exit\n");
    await see(page, "The shell has ended");
  },

  async "a user of one namespace sees nothing else, until a revocation"() {
    const viewer = await openAs("viewer", "--role view -n shop");
    await see(viewer, "Namespace shop");
    await see(viewer, "CreateContainerConfigError");
    assert.doesNotMatch(await viewer.locator("body").innerText(), /outsider|master-1|Nodes|Machines|Secrets|CPU/);
    await go(viewer, "/deployments.apps/shop/checkout");
    await viewer.getByLabel("Explanation").getByText('"payment" not found').waitFor();
    await see(viewer, "Related objects");
    await viewer.getByRole("link", { name: "Services" }).waitFor();
    assert.equal(await viewer.locator("main button").count(), 0);
    await assert.rejects(kontiki(`why namespace/shop --kubeconfig ${dir}/viewer`), { code: 3 }, "it finds the broken pod");
    const send = (path, method) =>
      viewer.evaluate(
        async ([path, method]) => (await fetch(path, { method, headers: { Authorization: `Bearer ${localStorage.token}` } })).status,
        [path, method],
      );
    for (const path of [
      "/api/v1/pods",
      "/kontiki/v1/why?object=pod/outsider",
      "/kontiki/v1/members",
      "/kontiki/v1/machines/master-1/files",
      "api/usage",
    ]) {
      assert.equal(await send(path, "GET"), 403, path);
    }
    assert.equal(await send("api/links", "POST"), 400);
    await viewer.evaluate(async () => {
      const watch = await fetch("/api/v1/namespaces/shop/pods?watch=1", { headers: { Authorization: `Bearer ${localStorage.token}` } });
      window.watchEnd = watch.text().catch(() => {});
    });
    await kontiki("certs revoke viewer");
    await viewer.evaluate(() => window.watchEnd);
    await see(viewer, "The session has ended");
    await viewer.close();
  },

  // The cluster's probe pod may be on the node at any time.
  async "a node is drained"() {
    await go(page, "/nodes/worker-1");
    await press(page, "Drain");
    await page
      .getByRole("dialog")
      .getByText(/evicts \d+ pods: default\/outsider, (kube-system\/kontiki-probe, )?shop\//)
      .waitFor();
    await inspect(page, "drain");
    await press(page.getByRole("dialog"), "Drain");
    await see(page, "delete them yourself: default/outsider");
    assert.equal(await kubectl("get node worker-1 -o jsonpath={.spec.unschedulable}"), "");
    await kubectl("delete pod outsider");
    await press(page.getByRole("dialog"), "Drain");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    assert.equal(await kubectl("get pods -A --field-selector spec.nodeName=worker-1,metadata.name!=kontiki-probe -o name"), "");
    await act("Uncordon");
    await see(page, "No problems found");
  },

  async "the login passes to another master, and is in no address"() {
    const first = await open(await kontiki("dashboard --no-browser"));
    await go(first, "/services");
    await first.getByRole("link", { name: "kubernetes" }).waitFor();
    const secret = (await first.evaluate(() => localStorage.token)).split(".").at(-1);
    await first.route("**/api/session", (route) => route.abort());
    const other = first.locator(".offline button").first();
    const [second, address] = await Promise.all([first.waitForEvent("popup"), other.innerText(), other.click()]);
    await second.getByRole("link", { name: "kubernetes" }).waitFor();
    assert.equal(new URL(second.url()).host, address);
    const visited = await second.evaluate(() => [performance.getEntriesByType("navigation")[0].name, location.href]);
    assert.ok(visited[0].includes("failover") && !String(visited).includes(secret), String(visited));
    await inspect(first, "failover");
    await press(second, "Log out");
    await first.unrouteAll();
    await see(first, "The session has ended");
    await first.context().close();
  },

  async "it survives the loss of its master"() {
    await go(page, "/");
    await see(page, "The cluster is healthy");
    const { name } = JSON.parse(await kontiki("members -o json")).members.find((member) => member.leader);
    await kontiki(`lab kill ${name}`);
    await see(page, "The cluster is not healthy");
    await page.locator(".health").getByText(name).first().waitFor();
    await see(page, "the API stops with the next one");
    await inspect(page, "unhealthy");
  },

  async "a logout ends the session"() {
    const token = await page.evaluate(() => localStorage.token);
    const other = await page.context().newPage();
    await other.goto(new URL("/version", link).href);
    await other.evaluate(async (token) => {
      const watch = await fetch("/api/v1/secrets?watch=1", { headers: { Authorization: `Bearer ${token}` } });
      window.watchEnd = watch.text().catch(() => {});
    }, token);
    await press(page, "Log out");
    await other.evaluate(() => window.watchEnd);
    await other.close();
    await page.getByLabel("Or with a token").fill(token);
    await press(page, "Log in");
    await see(page, "The session has ended");
  },

  async "without a quorum a user logs in, and no machine is shown as ready"() {
    const { members } = JSON.parse(await kontiki("get --raw /kontiki/v1/members"));
    const [survivor, victim] = members.filter((member) => member.healthy);
    await kontiki(`lab kill ${victim.name}`);
    // No master has the virtual IP now.
    const cluster = await kubectl("config view --minify -o jsonpath={.clusters[0].name}");
    await kubectl(`config set-cluster ${cluster} --server=https://${survivor.address.split(":")[0]}:6443`);
    const alone = await open(await kontiki("dashboard --no-browser"));
    await see(alone, "This master has no quorum");
    await alone.locator(".health").getByText("kontiki recover").waitFor();
    await alone.getByRole("row", { name: victim.name }).getByText("Unknown").waitFor();
    assert.doesNotMatch(await alone.locator(".health").innerText(), /members remove/);
    await inspect(alone, "no-quorum");
  },
});
