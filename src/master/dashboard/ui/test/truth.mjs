// Whatever is cut, filtered, out of date or unfinished says so, and typed text is not lost.

import assert from "node:assert/strict";
import fs from "node:fs";
import { card, confirm, downloaded, go, inspect, kontiki, kubectl, open, openAs, press, row, runAll, see, until } from "./lab.mjs";

const PHONE = { width: 390, height: 800 };

const object = (kind, name, rest, apiVersion = "v1") => ({ apiVersion, kind, ...rest, metadata: { name, ...rest?.metadata } });
const pod = (name, script, spec) =>
  object("Pod", name, {
    spec: {
      terminationGracePeriodSeconds: 0,
      containers: [{ name: "main", image: "nginx:stable", command: ["sh", "-c", script] }],
      ...spec,
    },
  });
const create = (...items) => kubectl("-n shop create -f -", JSON.stringify({ apiVersion: "v1", kind: "List", items }));
const many = (count, make) => Array.from({ length: count }, (_, index) => make(index));

await kubectl("apply -f shop.yaml");
await create(
  pod("talker", "seq 2500 | sed 's/^/line /'; printf '%05000d end\\n' 0; sleep 1000"),
  pod("crash", "printf '\\033[31mout of ink\\033[0m\\n'; exit 7"),
);
const link = await kontiki("dashboard --no-browser");
const page = await open(link);
await page.locator(".user").waitFor();
const editor = page.getByRole("textbox", { name: "YAML" });
const main = page.locator("main");
const gone = (text) => page.getByText(text).first().waitFor({ state: "detached" });
const focused = (target = page) =>
  target.evaluate(() => document.activeElement.getAttribute("aria-label") ?? document.activeElement.localName);

async function type(text) {
  await editor.click();
  for (const key of ["Control+a", "Backspace"]) await page.keyboard.press(key);
  await page.keyboard.insertText(text);
}

/** Answers the question that an action raises, and returns it. */
async function answer(isAccepted, action) {
  const asked = page.waitForEvent("dialog").then(async (dialog) => {
    await (isAccepted ? dialog.accept() : dialog.dismiss());
    return dialog.message() || dialog.type();
  });
  await action();
  return asked;
}

async function search(target, text) {
  await target.keyboard.press("Control+k");
  await target.getByRole("combobox", { name: "Kind or name" }).fill(text);
  return target.getByRole("dialog");
}

await runAll({
  async "a log says what it leaves out, and its download has all"() {
    await kubectl("-n shop wait pod/talker --for=condition=Ready --timeout=60s");
    await go(page, "/pods/shop/talker?tab=logs");
    await see(page, "Only the newest 2000 lines are here");
    await see(page, "[1004 more characters in the download]");
    const saved = async () => String(fs.readFileSync(await downloaded(page, () => press(page, "Download")))).match(/.+/g);
    const all = await saved();
    assert.deepEqual([all.length, all[0].endsWith(" line 1"), all.at(-1).endsWith(`${"0".repeat(5000)} end`)], [2501, true, true]);
    await page.getByRole("searchbox").fill("line 25");
    await see(page, "The filter shows 1 of 2000 lines");
    await inspect(page, "log-cut");
    assert.equal((await saved()).length, 12);
    await go(page, "/deployments.apps/shop/web?tab=logs&q=web-");
    await see(page, "The filter shows 0 of");
  },

  async "a list that is cut or filtered says so"() {
    const { uid } = JSON.parse(await kubectl("-n shop get service web -o json")).metadata;
    const involvedObject = { kind: "Service", name: "web", namespace: "shop", uid };
    const message = "The address of the load balancer is taken by another Service";
    const lastTimestamp = new Date().toISOString().replace(/\.\d+/, "");
    await create(
      ...many(33, (i) => object("Event", `taken-${i}`, { type: "Warning", reason: "Taken", message, involvedObject, lastTimestamp })),
    );
    await go(page, "/?ns=shop");
    await see(card(page, "Recent warnings in shop"), /10 of \d+ are shown/);
    await go(page, "/services/shop/web");
    await see(card(page, "Events"), "30 of 33 are shown");
    await page.getByRole("link", { name: "Show all 33" }).click();
    await see(page.locator(".title"), /^33$/);
    await go(page, "/secrets?ns=shop");
    await see(page, "There are none in the namespace shop.");
    await go(page, "/services?ns=shop&q=other");
    await see(page, "None in the namespace shop matches the filter.");
  },

  async "search finds new kinds and other namespaces, and says where it stops"() {
    const columns = ["Address", "Owner", "Size"].map((name) => ({ name, type: "string", jsonPath: `.spec.${name.toLowerCase()}` }));
    const schema = { openAPIV3Schema: { type: "object", "x-kubernetes-preserve-unknown-fields": true } };
    const versions = [{ name: "v1", served: true, storage: true, schema, additionalPrinterColumns: columns }];
    const spec = { group: "example.com", scope: "Namespaced", names: { plural: "crates", kind: "Crate" }, versions };
    await create(object("CustomResourceDefinition", "crates.example.com", { spec }, "apiextensions.k8s.io/v1"));
    await kubectl("wait crd/crates.example.com --for=condition=Established");
    const crate = (size, index) =>
      object("Crate", `crate-${index}`, { spec: { size, address: "dock 4", owner: "night shift" } }, "example.com/v1");
    await create(...["2Gi", "900Mi", "1.5", "1.25", "-3", "100m", "1k"].map(crate), ...many(14, (i) => object("ConfigMap", `label-${i}`)));
    await see(await search(page, "crate crate-1"), "Crate in shop");
    await page.keyboard.press("Escape");
    await see(await search(page, "outsider"), "Pod in default");
    await page.keyboard.press("Escape");
    await see(await search(page, "cm label"), "12 of 14 are shown");
    await inspect(page, "search-cut");
    await page.keyboard.press("Escape");
  },

  async "quantities sort by their size, and no fact hides a column"() {
    await go(page, "/crates.example.com?ns=shop&sort=Size");
    await see(page, "900Mi");
    assert.deepEqual(await page.locator(".list tbody td:nth-child(5)").allInnerTexts(), [
      "-3",
      "100m",
      "1.25",
      "1.5",
      "1k",
      "900Mi",
      "2Gi",
    ]);
    await page.getByRole("link", { name: "crate-0" }).click();
    await see(card(page, "Details"), "dock 4");
    await see(card(page, "Details"), "night shift");
    await go(page, "/ingresses.networking.k8s.io/shop/storefront");
    await see(card(page, "Details"), "192.0.2.");
  },

  async "a deletion that a finalizer holds is shown"() {
    await create(object("ConfigMap", "held", { metadata: { finalizers: ["example.com/hold"] } }));
    await go(page, "/configmaps/shop/held?ns=shop");
    await confirm(page, "Delete");
    await see(page, "The deletion of shop/held has begun, and waits for the finalizers example.com/hold");
    await see(row(page, "held"), "Deleting");
    await inspect(page, "deletion-held");
    await page.getByRole("link", { name: "held" }).click();
    await see(page, "stays until controllers have removed its finalizers: example.com/hold");
    await gone("has begun");
  },

  async "requests that fail are named and repeated"() {
    await go(page, "/services?ns=shop");
    await page.route("**/namespaces/shop/secrets?*", (route) => route.abort());
    await go(page, "/secrets?ns=shop");
    await see(page, "Part of this page is missing or out of date");
    await page.unrouteAll();
    await see(page, "There are none");
    await gone("Part of this page");

    await page.route("**/apis", (route) => route.abort(), { times: 1 });
    await page.reload();
    await see(page, "There are none");
    await go(page, "/nodes");
    await see(row(page, "worker-1"), "Ready");
    await page.route("**/api/session", (route) => route.abort());
    await see(row(page, "worker-1"), "was Ready");
    await page.unrouteAll();
    await gone("was Ready");

    await page.goto(link);
    await see(page, /This link was used.*You are still logged in as/);
    await press(page, "Dismiss");
  },

  async "an election is not shown as a lost quorum, unless it lasts"() {
    const session = await page.evaluate(async () =>
      (await fetch("api/session", { headers: { Authorization: `Bearer ${localStorage.token}` } })).json(),
    );
    let answers = 0;
    await page.route("**/api/session", (route) => route.fulfill({ json: { ...session, hasQuorum: false } }).then(() => answers++));
    await until("the page has asked again", () => answers >= 2);
    assert.equal(await page.locator(".offline").count(), 0);
    await see(page, "This master has no quorum");
    await page.unrouteAll();
    await gone("This master has no quorum");
  },

  async "typed text outlives its page, and a reload or a logout asks"() {
    await go(page, "/create");
    await type("kind: Unfinished");
    await page.getByLabel("Namespace", { exact: true }).selectOption("shop");
    await see(page, "without a namespace go to shop");
    await see(editor, "Unfinished");

    await go(page, "/configmaps/shop/label-1?tab=yaml");
    await see(editor, "label-1");
    await kubectl("-n shop label configmap label-1 follows=live");
    await see(editor, "follows: live");
    await type("# half done");
    await page.getByRole("link", { name: "Summary" }).click();
    await see(page, "Details");
    await kubectl("-n shop delete configmap label-1");
    await page.getByRole("link", { name: "the YAML of ConfigMap shop/label-1" }).click();
    await see(editor, "half done");

    await go(page, "/settings?q=backups.interval");
    await page.getByLabel("backups.interval", { exact: true }).fill("5h");
    await go(page, "/services");
    await see(page, "Not applied yet: the settings of the cluster");
    await inspect(page, "drafts");
    assert.doesNotMatch(await page.evaluate(() => JSON.stringify([localStorage, sessionStorage])), /half done/);
    assert.equal(await answer(false, () => page.evaluate(() => void setTimeout(() => location.reload()))), "beforeunload");
    assert.match(await answer(false, () => press(page, "Log out")), /the text in Create/);
    await page.getByRole("link", { name: "the settings of the cluster" }).click();
    assert.equal(await page.getByLabel("backups.interval", { exact: true }).inputValue(), "5h");
    for (const name of ["Discard", "Discard the text in Create", "Discard the YAML of ConfigMap shop/label-1"]) await press(page, name);
    await gone("Not applied yet");
  },

  async "a shell outlives its tab, takes quotes, and shows its end"() {
    const screen = page.locator(".xterm-rows");
    await go(page, "/pods/shop/talker?tab=shell");
    await page.getByLabel("Command").fill("sh -c 'echo");
    await page.keyboard.press("Enter");
    await see(page, "has a quote that is not closed");
    await page.getByLabel("Command").fill(`sh -c 'printf "<%s>" "$@"; exec sh' - "a  \\"b" c\\ d ''`);
    await page.keyboard.press("Enter");
    await see(screen, /<a\s+"b><c\sd><>/);
    await page.keyboard.type("kept=42\n");
    await page.getByRole("link", { name: "Summary" }).click();
    await see(page, "Containers");
    assert.match(await answer(false, () => page.getByRole("link", { name: "Services" }).click()), /The shell in talker would end/);
    const picker = page.getByLabel("Namespace", { exact: true });
    await answer(false, () => picker.selectOption("default"));
    assert.equal(await picker.inputValue(), "");
    await page.getByRole("link", { name: "Shell" }).click();
    await page.locator(".xterm").click();
    await page.keyboard.type("echo is-$kept; exit\n");
    await see(screen, "is-42");
    await see(page, "The shell has ended.");
    await inspect(page, "shell-ended");
  },

  async "the join command and the ticks of a list survive"() {
    await go(page, "/add-machine");
    await press(page, "Create the join command");
    const command = () => page.getByRole("group", { name: "Join command" }).innerText();
    const before = await command();
    await page.reload();
    assert.equal(await command(), before);
    assert.ok(!(await page.evaluate(() => JSON.stringify(sessionStorage))).includes(before.match(/--token \w+\.(\w+)/)[1]));

    await go(page, "/configmaps?ns=shop");
    for (const name of ["label-2", "label-3"]) {
      await page.getByRole("searchbox").fill(name);
      await page.getByLabel(`Select ${name}`).check();
    }
    await see(page, "1 selected · the filter hides 1 more");
    await page.getByRole("searchbox").fill("");
    await see(page, "2 selected");
  },

  async "Create takes objects in any order, shows the new ones, and words refusals plainly"() {
    const needy = pod("needy", "true", { priorityClassName: "high", serviceAccountName: "robot", schedulerName: "none" });
    const all = [needy, object("ServiceAccount", "robot"), object("PriorityClass", "high", { value: 7 }, "scheduling.k8s.io/v1")];
    await go(page, "/create?ns=shop");
    await type(JSON.stringify(object("ConfigMap", "ports", { data: { port: 80 } })));
    await press(page, "Review changes");
    await see(row(page, "ports"), /^\.data\.port: expected string, got 80$/);
    await press(page, "Back to the editor");
    await type(all.map((item) => JSON.stringify(item)).join("\n---\n"));
    await page.keyboard.press("Control+f");
    await page.getByRole("textbox", { name: "Find" }).pressSequentially("robot");
    await until("the editor marks both", async () => (await page.locator(".cm-searchMatch").count()) === 2);
    await inspect(page, "editor-search");
    await press(page, "Review changes");
    await see(card(page, "New objects"), "preemptionPolicy: PreemptLowerPriority");
    await inspect(page, "create-new");
    await press(page, "Apply");
    await see(page, "3 created, 0 changed, 0 refused");
    assert.equal(await kubectl("-n shop get pod needy -o jsonpath={.spec.priority}"), "7");
  },

  async "a setting takes the default that it shows"() {
    await go(page, "/settings?q=kubelet.eviction");
    const field = page.getByLabel("kubelet.evictionHard", { exact: true });
    await see(page, /\d+ of \d+ settings/);
    await inspect(page, "settings-default");
    const shown = (await field.getAttribute("placeholder")).replace("Default:\n", "");
    await field.fill("memory.available<1Gi");
    await press(page, "Review 1 change");
    assert.doesNotMatch(await page.getByRole("alert").innerText(), /<nil>/);
    await field.fill(shown);
    await press(page, "Review 1 change");
    await see(page.getByRole("dialog"), "memory.available: 100Mi");
    await press(page, "Cancel");
    await press(page, "Discard");
  },

  async "invisible characters and escape sequences do not reach the reader"() {
    await kubectl("-n shop create rolebinding odd --clusterrole=view --user=ad\u202emin");
    await go(page, "/access?ns=shop");
    await see(card(page, "Users"), "ad<U+202E>min");
    await page.getByLabel("User name").fill("ad\u200bmin");
    await press(page, "Create and download the kubeconfig");
    await see(page, "The name ad<U+200B>min has an invisible character");
    await go(page, "/pods/shop/crash");
    await see(page.getByLabel("Explanation"), "out of ink");
    assert.doesNotMatch(await page.getByLabel("Explanation").innerText(), /\[31m/);
  },

  async "the focus returns from a dialog, and goes to a new page"() {
    await page.getByRole("link", { name: "Deployments" }).press("Enter");
    await until("the page has the focus", async () => (await focused()) === "main");
    await page.getByLabel("Select web").focus();
    await search(page, "nothing");
    await page.keyboard.press("Escape");
    await until("the row has it again", async () => (await focused()) === "Select web");
    await (await search(page, "deploy checkout")).getByRole("option").waitFor();
    await page.keyboard.press("Enter");
    await press(main, "Scale");
    await press(page, "Cancel");
    await until("the button has it again", () => page.evaluate(() => document.activeElement.textContent === "Scale"));
  },

  async "a phone shows messages, states and buttons without scrolling sideways"() {
    await page.setViewportSize(PHONE);
    for (const [name, path, target] of [
      ["events", "/events?ns=shop&q=taken", main.getByText("taken by another")],
      ["pods", "/pods?ns=shop", main.getByText("CreateContainerConfigError")],
      ["service", "/services/shop/web", card(page, "Events").getByText("taken by another")],
      ["pod", "/pods/shop/talker", card(page, "Containers").getByText("Ready")],
      ["users", "/access", main.getByRole("button", { name: /^Revoke/ })],
    ]) {
      await go(page, path);
      const right = await target.first().evaluate((element) => {
        const { right } = (element.closest("td") ?? element).getBoundingClientRect();
        element.scrollIntoView({ block: "center" });
        return right;
      });
      assert.ok(right <= PHONE.width, `${name}: ${right}`);
      await inspect(page, `phone-${name}`);
    }
    await page.setViewportSize({ width: 1280, height: 860 });
  },

  async "a user of one namespace finds it, and cannot type into YAML"() {
    const viewer = await openAs("viewer", "--role view -n shop");
    await viewer.getByRole("link", { name: "Deployments" }).waitFor();
    await see(await search(viewer, "outsider"), "Only the namespace shop is searched");
    await viewer.keyboard.press("Escape");
    await go(viewer, "/services/shop/web?ns=shop");
    await viewer.getByLabel("Explanation").waitFor();
    assert.doesNotMatch(await viewer.getByLabel("Explanation").getAttribute("class"), /warn|bad/);
    await viewer.getByRole("link", { name: "YAML" }).click();
    assert.equal(await viewer.getByRole("textbox", { name: "YAML" }).getAttribute("contenteditable"), "false");
    const bookmark = new URL("/dashboard/", link).href;
    await viewer.goto(bookmark);
    await see(viewer, "Namespace shop");

    await kubectl("-n shop create rolebinding robot --clusterrole=view --serviceaccount=shop:default");
    await press(viewer, "Log out");
    await viewer.getByLabel("Or with a token").fill(await kubectl("-n shop create token default"));
    await press(viewer, "Log in");
    await see(viewer, "Namespace shop");
    await viewer.close();
  },

  async "a drain says that it was cancelled, and that it has ended"() {
    await kubectl("delete pods -A --field-selector metadata.name!=kontiki-probe,status.phase!=Pending -l !app --now");
    await kubectl("-n shop create poddisruptionbudget web --selector=app=web --min-available=2");
    await go(page, "/nodes/worker-1");
    await press(main, "Drain");
    await press(page.getByRole("dialog"), "Drain");
    await see(page, "Pods left on worker-1");
    await press(page, "Cancel");
    await see(page, "The drain of worker-1 was cancelled. The node stays cordoned");
    await kubectl("-n shop delete poddisruptionbudget/web deployment/checkout");
    await confirm(page, "Drain");
    await see(page, "Drained, and cordoned until you choose Uncordon: worker-1");
    await inspect(page, "drained");
  },
});
