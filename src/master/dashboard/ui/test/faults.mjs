// The page while masters and workers fail. The lab has three masters.

import assert from "node:assert/strict";
import { card, confirm, go, inspect, kontiki, kubectl, open, row, runAll, see, until } from "./lab.mjs";

const ROLLOUT_MS = 240000;
/** The service proxy has it. */
const PORT_IN_USE = { kubelet: { port: 10256 } };

const patch = (object, spec) => kubectl(`patch ${object} --type=merge -p ${JSON.stringify({ spec })}`);
const members = async () => JSON.parse(await kontiki("get --raw /kontiki/v1/members")).members;
const isWhole = async () => (await members().catch(() => [])).filter(({ healthy }) => healthy).length === 3;

await patch("clusterconfig/cluster", { rollout: { soakSeconds: 0 } });
await kubectl("apply -f shop.yaml");
const script = "while :; do echo tick $((n += 1)); sleep 0.5; done";
const containers = [{ name: "main", image: "nginx:stable", command: ["sh", "-c", script] }];
await kubectl("create -f -", JSON.stringify({ apiVersion: "v1", kind: "Pod", metadata: { name: "clock" }, spec: { containers } }));
const page = await open(await kontiki("dashboard --no-browser"));
await page.locator(".user").waitFor();

/** Follows the log through a fault, after which it has every line once. */
async function followLog(fault) {
  await go(page, "/pods/default/clock?tab=logs");
  const ticks = async () => ((await page.getByRole("group", { name: "Log" }).innerText()).match(/\d+/g) ?? []).map(Number);
  await see(page, "tick 2");
  await fault();
  let written;
  await until("the log can be read", async () => (written = await kubectl("logs clock --tail=1").catch(() => "")));
  await see(page, `tick ${Number(written.split(" ")[1]) + 3}`);
  const all = await ticks();
  assert.deepEqual(
    all,
    Array.from(all, (_, index) => index + 1),
  );
  await page.getByRole("alert").waitFor({ state: "detached" });
}

await runAll({
  async "a log says that it has broken off, and goes on when the agent is back"() {
    await followLog(async () => {
      await kontiki("lab exec worker-1 -- touch /run/hold");
      await kontiki("lab restart worker-1");
      await see(page, "The log of clock has broken off");
      await kontiki("lab exec worker-1 -- rm /run/hold");
    });
  },

  async "behind the virtual IP, the loss of the leader is no lost quorum"() {
    await page.evaluate(() => {
      const observer = new MutationObserver(() => (window.hasWarned ||= document.body.textContent.includes("no quorum")));
      observer.observe(document.body, { subtree: true, childList: true, characterData: true });
    });
    const { name } = (await members()).find(({ leader }) => leader);
    await followLog(() => kontiki(`lab kill ${name}`));
    assert.equal(await page.evaluate(() => window.hasWarned), false);
    await kontiki(`lab start ${name}`);
    await until("all masters are back", isWhole);
  },

  async "a master that is cut off leads to the others"() {
    const { name, address } = (await members()).find(({ leader }) => !leader);
    const link = new URL(await kontiki("dashboard --no-browser"));
    link.hostname = address.split(":")[0];
    const alone = await open(link.href);
    await see(alone, "Control plane");
    await kontiki(`lab cut ${name}`);
    await see(alone, "If it is only cut off, the others still work");
    await see(alone, "This master does not know the state of the cluster");
    await see(card(alone, "Control plane"), "not reached");
    assert.doesNotMatch(await alone.locator("main").innerText(), /unhealthy|nothing can change/);
    await inspect(alone, "cut-off");
    await go(alone, "/backups");
    await see(alone, "/etc/kontiki/pki/recovery.key");
    await go(alone, "/machines.kontiki.dev");
    await see(row(alone, "worker-1"), "was Ready");
    await inspect(alone, "cut-off-machines");
    const [other] = await Promise.all([alone.waitForEvent("popup"), alone.locator(".offline button").first().click()]);
    await see(row(other, name), "Unreachable");
    await alone.context().close();
    await kontiki(`lab heal ${name}`);
    await until("all masters are back", isWhole);
  },

  async "a machine's settings show its flags, and a change that was undone"() {
    await go(page, "/machines.kontiki.dev/worker-1?tab=settings&q=node.ip");
    const [, address] = (await kontiki("lab exec worker-1 -- ps -ww -e -o args")).match(/--node-ip (\S+)/);
    await page.getByPlaceholder(`Its flag or file: ${address}`).waitFor();
    await patch("machine.kontiki.dev/worker-1", PORT_IN_USE);
    await page.getByText("The machine runs with its earlier settings").waitFor({ timeout: ROLLOUT_MS });
    await see(page, "Kontiki failed with the change");
    await see(page.getByLabel("Last change"), /spec\.kubelet/);
    await inspect(page, "machine-undone");
    await patch("machine.kontiki.dev/worker-1", { kubelet: null });
    await see(page, "UpToDate");
  },

  async "the first page leads to the change that was rolled back"() {
    await go(page, "/");
    await patch("clusterconfig/cluster", PORT_IN_USE);
    await page.getByRole("link", { name: "Show the change" }).click({ timeout: ROLLOUT_MS });
    await see(page.getByLabel("Last change"), "10256");
    await inspect(page, "rolled-back");
    await patch("clusterconfig/cluster", { kubelet: null });
    await page.getByRole("heading", { name: "Up to date" }).waitFor({ timeout: ROLLOUT_MS });
  },

  async "a removal that a budget holds is on the first page"() {
    await kubectl("-n shop create poddisruptionbudget web --selector=app=web --min-available=2");
    await go(page, "/machines.kontiki.dev/worker-1");
    await confirm(page, "Delete");
    await go(page, "/");
    await see(page, /worker-1 is being removed.*PodDisruptionBudget/);
    await inspect(page, "removal-held");
  },
});
