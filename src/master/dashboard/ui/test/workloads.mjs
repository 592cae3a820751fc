// What a user does with applications.

import assert from "node:assert/strict";
import fs from "node:fs";
import { card, confirm, downloaded, go, inspect, kontiki, kubectl, open, openAs, press, row, runAll, see, until } from "./lab.mjs";

await kubectl("apply -f orders.yaml");
await kubectl("-n orders rollout status deployment/api");
const page = await open(await kontiki("dashboard --no-browser"));
await see(page, "The cluster is healthy");
const get = (what, field) => kubectl(`-n orders get ${what} -o jsonpath={${field}}`);
const apiPods = async () => (await get("pods -l app=api", ".items[*].metadata.name")).split(" ");

async function review(text) {
  await go(page, "/create");
  await page.getByRole("textbox", { name: "YAML" }).click();
  await page.keyboard.press("Control+a");
  await page.evaluate((text) => navigator.clipboard.writeText(text), text);
  await page.keyboard.press("Control+v");
  await press(page, "Review changes");
}

await runAll({
  async "workloads that lack replicas stand out"() {
    await row(card(page, "2 workloads are not ready"), "mailer").getByText("0/1").waitFor();
    await go(page, "/deployments.apps");
    await row(page, "mailer").locator(".badge.bad").getByText("0/1").waitFor();
    await row(page, "api").locator(".badge.good").getByText("2/2").waitFor();
    await inspect(page, "deployments");
    await go(page, "/daemonsets.apps");
    await row(page, "agent").locator(".badge.bad").waitFor();
    await go(page, "/pods");
    await row(page, "agent").locator(".badge.warn").getByText("Running").waitFor();
  },

  async "the pod that is nearest to its memory limit is found, with its environment and mounts"() {
    await go(page, "/pods?ns=orders");
    for (const _ of ["ascending", "descending"]) await page.getByRole("button", { name: "Memory" }).click();
    const first = page.locator("tbody tr").first();
    await first.getByText(/(3[89]|4\d)(\.\d)? MiB\s*[5-7]\d%/).waitFor();
    await inspect(page, "pod-usage");
    const name = await first.getByRole("link").innerText();
    await first.getByRole("link").click();
    await see(card(page, "Containers"), /MiB\s*[5-7]\d%/);
    await see(card(page, "Containers"), "request 32 MiB, limit 64 MiB");
    await see(card(page, "Containers"), "request 50m, limit 500m");
    await inspect(page, "pod");
    for (const [variable, value] of Object.entries({ MODE: "live", POD: name, CURRENCY: "EUR", PASSWORD: "Secret database" }))
      await see(row(card(page, "Environment"), variable), value);
    assert.doesNotMatch(await page.locator("main").innerText(), /not-a-real-one/);
    await see(row(card(page, "Mounts"), "/data"), "PersistentVolumeClaim invoices");
    await card(page, "Mounts").scrollIntoViewIfNeeded();
    await inspect(page, "environment");
    await row(card(page, "Mounts"), "/etc/api").getByRole("link").click();
    await see(card(page, "Data"), "size = 64");
  },

  async "the data of a ConfigMap is shown, and that of a Secret on request"() {
    await go(page, "/configmaps/orders/tuning");
    await see(page, "1 B, binary");
    await inspect(page, "configmap");
    assert.deepEqual([...fs.readFileSync(await downloaded(page, () => press(page, "Download logo")))], [255]);
    await go(page, "/secrets/orders/database");
    await see(page, "14 B");
    assert.doesNotMatch(await page.locator("main").innerText(), /not-a-real-one/);
    await press(page, "Show password");
    await see(page, "not-a-real-one");
  },

  async "a node shows its addresses, and its usage against requests, limits and capacity"() {
    const { status } = JSON.parse(await kubectl("get node worker-1 -o json"));
    await go(page, "/nodes");
    await see(row(page, "worker-1"), /GiB\s*\d+%/);
    await inspect(page, "nodes");
    await page.getByRole("link", { name: "worker-1" }).click();
    await see(card(page, "Addresses"), status.addresses.find(({ type }) => type === "InternalIP").address);
    const cells = (resource) => row(card(page, "Capacity"), resource).getByRole("cell");
    await see(cells("Memory").nth(1), /GiB\s*\d+%/);
    await see(cells("Memory").nth(2), "64 MiB");
    await see(cells("Memory").nth(3), "128 MiB");
    await see(cells("CPU").nth(2), "100m");
    await see(cells("CPU").nth(5), `${status.capacity.cpu} core`);
    await see(cells("Pods").nth(5), status.capacity.pods);
    await see(card(page, "Pods"), /MiB\s*[5-7]\d%/);
    await inspect(page, "node");
    await press(page, "Drain");
    await see(page.getByRole("dialog"), /These wait for their local volumes.*orders\/api-/);
    await press(page, "Cancel");
  },

  async "the log of a Deployment has all its pods, also a new one"() {
    await go(page, "/deployments.apps/orders/api?tab=logs");
    const log = page.getByRole("group", { name: "Log" });
    await kubectl("-n orders scale deployment/api --replicas=3");
    await kubectl("-n orders rollout status deployment/api");
    const pods = await apiPods();
    assert.equal(pods.length, 3);
    for (const pod of pods) await see(log, `${pod} order 2 at ${pod}`);
    await inspect(page, "workload-logs");
    await page.getByRole("searchbox").fill("order 1 at");
    const saved = String(fs.readFileSync(await downloaded(page, () => press(page, "Download")))).match(/.+/g);
    assert.equal(saved.length, 3, "each line is there once");
    assert.deepEqual(saved, saved.toSorted(), "they are in the order of time");
    await kubectl("-n orders scale deployment/api --replicas=2");
  },

  async "a revision shows what it has changed, and a workload returns to any"() {
    for (const [id, name] of [
      ["deployments.apps", "mailer"],
      ["daemonsets.apps", "agent"],
    ]) {
      await go(page, `/${id}/orders/${name}?tab=history`);
      for (const [revision, value] of [
        [2, "second"],
        [3, "third"],
      ]) {
        await kubectl(`-n orders set env ${id}/${name} STAGE=${value}`);
        await see(card(page, `Changes from revision ${revision - 1} to ${revision}`), `value: ${value}`);
      }
      await page.locator(".cm-deletedChunk").getByText("second").waitFor();
      await inspect(page, `history-${name}`);
      await press(page, "Roll back to revision 1");
      await page.getByRole("dialog").locator(".cm-deletedChunk").getByText("third").waitFor();
      await inspect(page, `rollback-${name}`);
      await press(page.getByRole("dialog"), "Roll back");
      await see(row(page, "current"), /^4/);
      assert.equal(await get(`${id}/${name}`, ".spec.template.spec.containers[0].env"), "");
    }
  },

  async "a debug container sees the processes and volumes of its target, and ends"() {
    await until("the third pod is gone", async () => (await apiPods()).length === 2);
    const [pod] = await apiPods();
    await go(page, `/pods/orders/${pod}?tab=shell`);
    await confirm(page, "Add a debug container", async (dialog) => {
      await dialog.getByLabel("Image").fill("nginx:stable");
      await inspect(page, "debug-dialog");
    });
    const screen = page.locator(".xterm-rows");
    await see(screen, "#");
    await page.keyboard.type("cat /etc/api/app.ini /proc/1/cmdline\n");
    await see(screen, "size = 64");
    await see(screen, "/cache/fill");
    await inspect(page, "debug");
    await page.keyboard.type("exit\n");
    await see(page, "has ended, and cannot start again");
    assert.equal(await get(`pod/${pod}`, ".status.containerStatuses[0].restartCount"), "0");
  },

  async "a crashing pod shows each run once, and can be debugged"() {
    const containers = [
      { name: "main", image: "nginx:stable", command: ["sh", "-c", "sleep 1; cat /proc/sys/kernel/random/uuid; exit 7"] },
    ];
    await kubectl("create -f -", JSON.stringify({ apiVersion: "v1", kind: "Pod", metadata: { name: "crash" }, spec: { containers } }));
    await go(page, "/pods/default/crash?tab=logs");
    const lines = async () => (await page.getByRole("group", { name: "Log" }).innerText()).match(/.+/g) ?? [];
    await until("two runs have ended", async () => new Set(await lines()).size >= 2);
    await until("it backs off", async () => (await kubectl("get pod crash")).includes("CrashLoopBackOff"));
    const all = await lines();
    assert.deepEqual(all, [...new Set(all)]);
    await page.getByRole("link", { name: "Summary" }).click();
    await see(card(page, "Containers"), "exit code 7");
    await inspect(page, "crash");
    await page.getByRole("link", { name: "Shell" }).click();
    await confirm(page, "Add a debug container", (dialog) => dialog.getByLabel("Image").fill("nginx:stable"));
    await see(page.locator(".xterm-rows"), "#");
    await page.keyboard.type("echo on-$(hostname)\n");
    await see(page.locator(".xterm-rows"), "on-crash");
    await page.keyboard.type("exit\n");
    await see(page, "has ended, and cannot start again");
    await kubectl("delete pod crash --now --wait=false");
  },

  async "search finds ConfigMaps, and knows kubectl's short names"() {
    await go(page, "/");
    await see(page, "Control plane");
    for (const [text, path] of Object.entries({
      tuning: "configmaps/orders/tuning",
      svc: "services",
      pvc: "persistentvolumeclaims",
      "svc api": "services/orders/api",
      "pvc/invoices": "persistentvolumeclaims/orders/invoices",
      "sa default orders": "serviceaccounts/orders/default",
      snapshot: "backups",
    })) {
      await page.keyboard.press("Control+k");
      await page.getByRole("combobox", { name: "Kind or name" }).fill(text);
      await page.getByRole("dialog").getByRole("option").first().waitFor();
      await page.keyboard.press("Enter");
      assert.equal(new URL(page.url()).hash, `#/${path}`, text);
    }
  },

  async "Last Seen goes on while its Event stays as it is"() {
    const lastTimestamp = new Date().toISOString().replace(/\.\d+/, "");
    const involvedObject = { kind: "Service", name: "api", namespace: "orders" };
    await kubectl(
      "-n orders create -f -",
      JSON.stringify({ apiVersion: "v1", kind: "Event", metadata: { name: "once" }, reason: "Once", involvedObject, lastTimestamp }),
    );
    await go(page, "/events?q=once");
    const seconds = async () =>
      parseInt(
        await row(page, "Once")
          .getByText(/^\d+s$/)
          .innerText(),
      );
    const first = await seconds();
    await until("it grows", async () => (await seconds()) >= first + 4);
    await page.getByRole("searchbox").fill("");
    await inspect(page, "events");
  },

  async "Create applies several documents, and names the mistakes in them"() {
    const map = (name, value) => `apiVersion: v1\nkind: ConfigMap\nmetadata: {name: ${name}, namespace: trial}\ndata: {key: ${value}}\n`;
    const versions = "[{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]";
    const documents = (value) =>
      [
        // In YAML 1.1 the time would be a number to base 60.
        map("first", `${value}, time: 12:30`),
        "apiVersion: example.com/v1\nkind: Widget\nmetadata: {name: small, namespace: trial}\n",
        "apiVersion: v1\nkind: Namespace\nmetadata: {name: trial}\n",
        `apiVersion: apiextensions.k8s.io/v1\nkind: CustomResourceDefinition\nmetadata: {name: widgets.example.com}\nspec: {group: example.com, scope: Namespaced, names: {plural: widgets, kind: Widget}, versions: ${versions}}\n`,
        "# nothing\n",
      ].join("---\n");
    await review(`${map("first", "a")}---\nkind: ConfigMap\n\tname: tab`);
    await see(page, "Line 6 is not valid YAML");
    await review(`${map("first", "a")}---\napiVersion: v1\nkind: ConfigMap`);
    await see(page, "Document 2 has no metadata.name");
    await review(`${map("first", "a")}---\n${map("first", "b")}`);
    await see(page, "ConfigMap trial/first (v1) twice");
    await review(map("first", "1234567890123456789"));
    await see(page, "A browser cannot hold the number");
    await review(`${documents("a")}---\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: typo}\ndate: {}`);
    await see(row(page, "typo"), "Refused");
    assert.ok(await page.getByRole("button", { name: "Apply" }).isDisabled());
    await inspect(page, "create-refused");
    await press(page, "Back to the editor");
    await review(documents("a"));
    await see(row(page, "Widget small"), "Will be created");
    assert.equal(await kubectl("get namespace trial --ignore-not-found"), "");
    await press(page, "Apply");
    await see(page, "4 created, 0 changed, 0 refused");
    await kubectl("-n trial get widgets.example.com/small configmap/first");
    await press(page, "Back to the editor");
    await page.getByLabel("Open files").setInputFiles({ name: "trial.yaml", mimeType: "text/yaml", buffer: Buffer.from(documents("b")) });
    await see(page, "key: b");
    await inspect(page, "create");
    await press(page, "Review changes");
    await page.locator(".cm-deletedChunk").getByText("key: a").waitFor();
    await inspect(page, "create-review");
    await press(page, "Apply");
    await see(page, "0 created, 1 changed, 0 refused");
    assert.equal(await kubectl("-n trial get configmap first -o jsonpath={.data.key}"), "b");
  },

  async "a bulk action names its objects, spares hidden ones, and reports each refusal"() {
    for (const name of ["old-1", "old-2", "kept"]) await kubectl(`-n orders create configmap ${name}`);
    await go(page, "/configmaps?ns=orders");
    await see(page, "kept");
    await page.getByLabel("Select all").check();
    await page.getByRole("searchbox").fill("old-");
    await see(page, "2 selected");
    await confirm(page, "Delete", async (dialog) => {
      await see(dialog, "Delete 2 configmaps?");
      assert.deepEqual(
        (await dialog.getByRole("listitem").allInnerTexts()).map((text) => text.trim()),
        ["orders/old-1", "orders/old-2"],
      );
    });
    assert.equal(await get("configmaps", ".items[*].metadata.name"), "kept kube-root-ca.crt tuning");

    await go(page, "/deployments.apps?ns=orders");
    for (const name of ["api", "mailer"]) await page.getByLabel(`Select ${name}`).check();
    await confirm(page, "Restart", async (dialog) => {
      await see(dialog, "orders/api has 2 pods");
      await inspect(page, "bulk-restart");
    });
    assert.equal((await get("deployments", ".items[*].spec.template.metadata.annotations")).match(/restartedAt/g).length, 2);

    await go(page, "/nodes");
    for (const [action, state] of Object.entries({ Cordon: "true", Uncordon: "" })) {
      await page.getByLabel("Select worker-1").check();
      await confirm(page, action);
      assert.equal(await get("node/worker-1", ".spec.unschedulable"), state);
    }

    await kubectl("create namespace spare");
    await kubectl("-n spare create secret generic one");
    await go(page, "/namespaces");
    for (const name of ["default", "spare"]) await page.getByLabel(`Select ${name}`).check();
    await press(page, "Delete");
    const dialog = page.getByRole("dialog");
    await see(dialog, /spare contains .*1 Secret/);
    await press(dialog, "Delete");
    await see(dialog, /1 of 2 failed.\s+default: .*may not be deleted/);
    await inspect(page, "bulk-delete");
    await press(dialog, "Cancel");
    await row(page, "spare").waitFor({ state: "detached" });
  },

  async "an object and the timeline show who has changed what"() {
    await kubectl("-n orders create configmap notes --from-literal=short=1 --from-literal=long=one\ntwo");
    await kubectl('-n orders patch configmap notes -p {"data":{"short":"<b>2</b>","long":"one\\nthree"}}');
    await go(page, "/configmaps/orders/notes?tab=changes");
    await see(page, "data.short: 1 → <b>2</b>");
    await page.getByText("data.long").click();
    await see(page.getByLabel("Changes of data.long"), "three");
    await inspect(page, "changes-of-object");
    await kubectl("-n orders delete configmap notes");
    await see(page, "It does not exist.");
    await page.getByRole("link", { name: "Changes", exact: true }).click();
    const deletion = page.getByRole("listitem").filter({ hasText: /kubectl deleted ConfigMap notes/ });
    await deletion.getByText("Undo", { exact: true }).click();
    await inspect(page, "changes");
    await kontiki(`${(await deletion.locator("code").textContent()).replace("kontiki ", "")} --yes`);
    assert.equal(await get("configmap/notes", ".data.short"), "<b>2</b>");
  },

  async "a viewer sees usage and history, and is offered no change"() {
    const viewer = await openAs("viewer", "--role view -n orders");
    await go(viewer, "/pods?ns=orders");
    await see(viewer, /MiB\s*\d+%/);
    assert.equal(await viewer.getByRole("checkbox").count(), 0);
    await go(viewer, "/deployments.apps/orders/mailer?tab=history&ns=orders");
    await see(viewer, "current");
    assert.equal(await viewer.getByRole("button", { name: "Roll back" }).count(), 0);
    await viewer.close();
  },
});
