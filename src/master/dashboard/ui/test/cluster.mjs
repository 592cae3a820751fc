// What an administrator does with the cluster itself.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import {
  card,
  confirm,
  dir,
  downloaded,
  go,
  inspect,
  kontiki,
  kubectl,
  open,
  openAs,
  press,
  row,
  run,
  runAll,
  see,
  until,
} from "./lab.mjs";

await kubectl('patch clusterconfig cluster --type=merge -p {"spec":{"rollout":{"soakSeconds":0}}}');
const page = await open(await kontiki("dashboard --no-browser"));
await see(page, "The cluster is healthy");
const follow = (name) => page.getByRole("link", { name, exact: true }).click();
const setting = (path) => page.getByLabel(path, { exact: true });

async function createCommand() {
  const shown = page.getByRole("group", { name: "Join command" });
  const before = String(await shown.allInnerTexts());
  await press(page, "Create the join command");
  await until("there is a new command", async () => !["", before].includes(String(await shown.allInnerTexts())));
  return shown.innerText();
}

/** Runs `kontiki` with these words until the page shows a machine as ready, and `check` has passed. */
async function whileJoined(name, words, check) {
  const log = fs.openSync(`${dir}/${name}.log`, "w");
  const child = spawn(process.env.KONTIKI, [...words, "--foreground"], { stdio: ["ignore", log, log] });
  const exit = once(child, "exit");
  try {
    await see(page, `${name} has joined and is ready`);
    await check();
  } catch (error) {
    throw new Error(String(fs.readFileSync(`${dir}/${name}.log`)), { cause: error });
  } finally {
    child.kill("SIGKILL");
    await exit;
  }
}

await runAll({
  async "a colleague gets a kubeconfig that works, until it is revoked"() {
    await kubectl("create namespace team");
    await follow("Access");
    const give = async (role) => {
      await page.getByLabel("User name").fill("developer");
      await page.getByRole("combobox", { name: "Role" }).selectOption(role);
      await page.getByLabel("Applies to").selectOption("team");
      await page.getByLabel("Expires in").fill("7");
      return downloaded(page, () => press(page, "Create and download the kubeconfig"));
    };
    const as = (line) => kubectl(`--kubeconfig=${dir}/developer.kubeconfig ${line}`);
    const file = await give("edit");
    const names = (text) => text.match(/cluster"?: "?(kontiki-\w{8})\//)[1];
    assert.equal(names(String(fs.readFileSync(file))), names(await kontiki("lab exec master-1 -- cat /etc/kontiki/admin.kubeconfig")));
    await as("create configmap mine");
    await kubectl("-n team get configmap mine");
    await assert.rejects(as("-n default get pods"), /Forbidden/);
    const [, pem] = String(fs.readFileSync(file)).match(/client-certificate-data: (.*)/);
    const end = new Date((await run("openssl", "x509 -noout -enddate", atob(pem))).split("=")[1]);
    assert.equal(Math.round((end - Date.now()) / 86400000), 7);
    await see(page, `developer has the role edit in team, until ${end.toISOString().slice(0, 10)}`);
    await see(row(page, "developer"), "edit in team");
    assert.equal(await row(page, "kube-apiserver").count(), 0, "the API server's own user cannot be revoked here");
    await inspect(page, "access");
    const colleague = await open(await kontiki(`dashboard --no-browser --kubeconfig ${file}`));
    await see(colleague, "Namespace team");

    await press(page, "Revoke developer");
    await see(page, "These roles are removed: edit in team");
    await kubectl("-n team create rolebinding auditor --clusterrole=view --user=auditor");
    // A row above it must not close the dialog.
    await page.locator("td").getByText("auditor", { exact: true }).waitFor();
    await inspect(page, "revoke");
    await press(page.getByRole("dialog"), "Revoke");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    await see(row(page, "developer"), "revoked");
    await see(colleague, "The session has ended");
    await colleague.close();
    await assert.rejects(as("get configmaps"), /Unauthorized|logged in|certificate/);

    await give("view");
    await as("get configmap mine");
    await assert.rejects(as("delete configmap mine"), /Forbidden/, "the earlier role is gone");
  },

  async "a backup is downloaded, and its recovery file opens it"() {
    await kubectl("create configmap treasure --from-literal=place=island");
    await follow("Backups");
    const snapshot = await downloaded(page, () => press(page, "Take and download a snapshot"));
    const key = await downloaded(page, () => confirm(page, "Download the recovery file"));
    const command = await page.getByRole("group", { name: "Verify command" }).innerText();
    await run("sh", "-e", `cd ${dir}; ${command.replace("kontiki", process.env.KONTIKI)}`);
    assert.match(await kontiki(`snapshot export ${snapshot} configmaps/treasure --recovery-file ${key}`), /place: island/);
    await see(card(page, "Scheduled backups"), "12h");
    await inspect(page, "backups");

    await page.route("**/kontiki/v1/snapshot", (route) => route.fulfill({ body: fs.readFileSync(snapshot).subarray(0, -1) }));
    await press(page, "Take and download a snapshot");
    await see(page, "did not arrive whole");
    await page.unroute("**/kontiki/v1/snapshot");
  },

  async "settings are checked, reviewed and rolled out"() {
    await go(page, "/settings");
    await see(page, "Interval between snapshots");
    await inspect(page, "settings");
    await go(page, "/backups");
    await follow("Change the schedule");
    await setting("backups.interval").fill("soon");
    await press(page, "Review 1 change");
    await see(page.getByRole("alert"), "backups.interval");
    await inspect(page, "settings-refused");
    await setting("backups.interval").fill("6h");
    await setting("backups.retention").fill("9");
    await page.getByRole("searchbox").fill("");
    await setting("api.names").fill("api.example.com\n192.0.2.200");
    await setting("kubelet.failSwapOn").selectOption("false");
    await setting("admission.podSecurity").fill("defaults:\n  warn: baseline");
    await setting("rollout.maxUnavailable").fill("2");
    await press(page, "Review 6 changes");
    await see(row(page.getByRole("dialog"), "backups.interval"), "6h");
    await inspect(page, "settings-review");
    const spec = async () => JSON.parse(await kubectl("get clusterconfig cluster -o json")).spec;
    assert.equal((await spec()).backups?.interval, undefined);
    await press(page.getByRole("dialog"), "Apply");
    await see(page.getByLabel("Rollout"), "In progress");
    await inspect(page, "settings-rollout");
    await page.getByRole("heading", { name: "Up to date" }).waitFor({ timeout: 240000 });
    const { backups, api, kubelet, admission, rollout } = await spec();
    assert.deepEqual(
      [backups, api.names, kubelet.failSwapOn, admission.podSecurity, rollout],
      [
        { interval: "6h", retention: 9 },
        ["api.example.com", "192.0.2.200"],
        false,
        { defaults: { warn: "baseline" } },
        { soakSeconds: 0, maxUnavailable: 2 },
      ],
    );
    await follow("Backups");
    await see(card(page, "Scheduled backups"), "6h");
  },

  async "a setting returns to its default, a lockout is warned of, and another's change is kept"() {
    await kubectl('patch clusterconfig cluster --type=merge -p {"spec":{"rollout":{"trialSeconds":90,"drainTimeoutSeconds":50}}}');
    await go(page, "/settings");
    await setting("api.virtualIP").fill("");
    await press(page, "Review 1 change");
    await see(page.getByRole("dialog"), "could lock you out");
    await press(page, "Cancel");
    await press(page, "Discard");
    await setting("rollout.trialSeconds").fill("");
    await setting("rollout.drainTimeoutSeconds").fill("60");
    await kubectl('patch clusterconfig cluster --type=merge -p {"spec":{"rollout":{"drainTimeoutSeconds":70}}}');
    await press(page, "Review 2 changes");
    await see(page, "drainTimeoutSeconds has changed");
    await setting("rollout.drainTimeoutSeconds").fill("50");
    await press(page, "Review 1 change");
    await press(page.getByRole("dialog"), "Apply");
    await page.getByRole("dialog").waitFor({ state: "detached" });
    const { rollout } = JSON.parse(await kubectl("get clusterconfig cluster -o json")).spec;
    assert.deepEqual([rollout.trialSeconds, rollout.drainTimeoutSeconds], [undefined, 70]);
  },

  async "one machine gets a setting of its own"() {
    await go(page, "/machines.kontiki.dev/worker-1?tab=settings&q=maxPods");
    await setting("kubelet.maxPods").fill("77");
    await inspect(page, "machine-settings");
    await press(page, "Review 1 change");
    await press(page.getByRole("dialog"), "Apply");
    await go(page, "/nodes/worker-1");
    await see(row(card(page, "Capacity"), "Pods"), "77");
  },

  async "a worker joins again with the command, and is seen to arrive although its Machine has stayed"() {
    // The lab's worker becomes an empty machine, and needs the lab's options again.
    const inWorker = "lab exec worker-1 --";
    const [options] = (await kontiki(`${inWorker} ps -ww -e -o args`)).match(/--node-name .*--kubelet-cgroup-root \S+/);
    // Otherwise the lab joins it again, if it has left before the next start of its process.
    await kontiki(`${inWorker} touch /run/hold`);
    await kontiki(`${inWorker} kontiki leave --yes`);
    await kubectl("get machine.kontiki.dev worker-1");
    await go(page, "/nodes");
    await follow("Add a machine");
    const command = await createCommand();
    await see(page, "Waiting for a machine");
    await whileJoined("worker-1", `${inWorker} ${command} ${options}`.split(" "), () =>
      kubectl("wait node/worker-1 --for=condition=Ready"),
    );
  },

  async "a master joins, which ends its token"() {
    await go(page, "/");
    await follow("Add a master");
    await see(page, "Join tokens");
    assert.equal(await page.getByRole("group", { name: "Join command" }).count(), 0, "the worker's command is not offered");
    const command = await createCommand();
    assert.match(command, /--server/);
    await see(page, "Waiting for a machine");
    await inspect(page, "add-machine");
    const directories = ["data", "config", "run"].flatMap((name) => [`--${name}-dir`, `${dir}/${name}`]);
    const options = ["--node-name", "newcomer", "--node-ip", "192.0.2.9", ...directories];
    await whileJoined("newcomer", [...command.split(" ").slice(1), ...options], async () => {
      await inspect(page, "machine-arrived");
      assert.match(await kontiki("members"), /newcomer/);
    });
    const [, id] = command.match(/--token (\w+)/);
    await see(page, "The token was used, has expired or was deleted");
    assert.doesNotMatch(await kontiki("token list"), new RegExp(id));

    // The command line is the reference for a worker's command and token.
    await page.getByRole("combobox", { name: "Role" }).selectOption("worker");
    await page.getByLabel("Token expires in").selectOption("2");
    const parts = async (line) => {
      const [, token] = line.match(/--token (\S+)/);
      const { data } = JSON.parse(await kubectl(`-n kube-system get secret bootstrap-token-${token.slice(0, 6)} -o json`));
      const { "token-id": id, "token-secret": secret, expiration, description: _, ...rest } = data;
      assert.equal(`${atob(id)}.${atob(secret)}`, token);
      return [line.replace(token, ""), rest, Math.round((Date.parse(atob(expiration)) - Date.now()) / 3600000)];
    };
    const forWorker = await createCommand();
    assert.deepEqual(await parts(forWorker), await parts(await kontiki("token create --print-join-command")));
    await press(page, `Delete the token ${forWorker.match(/--token (\w+)/)[1]}`);
    await press(page.getByRole("dialog"), "Delete");
    await see(page, "The token was used, has expired or was deleted");
  },

  async "a user without permissions is told which ones are missing"() {
    const viewer = await openAs("observer", "--role kontiki:cluster-viewer");
    for (const [path, text] of Object.entries({
      "add-machine": /permission to add a machine.*create secrets in kube-system/,
      backups: /permission to take a backup.*administer clusterconfigs/,
      upgrade: /permission to upgrade the cluster.*patch clusterconfigs/,
      access: /permission to manage access.*list rolebindings/,
      settings: /permission to change settings/,
    })) {
      await go(viewer, `/${path}`);
      await see(viewer, text);
    }
    assert.ok(await viewer.getByLabel("backups.interval").isDisabled());
    assert.equal(await viewer.getByRole("link", { name: "Access" }).count(), 0);
    await inspect(viewer, "no-permission");
    await viewer.close();
  },

  async "the pages fit a phone"() {
    await page.setViewportSize({ width: 375, height: 760 });
    for (const [path, text] of Object.entries({
      "add-machine": "Join tokens",
      access: "Give someone",
      "settings?q=backups": "backups.interval",
    })) {
      await go(page, `/${path}`);
      await see(page, text);
      await inspect(page, `phone-${path.split("?")[0]}`);
    }
  },
});
