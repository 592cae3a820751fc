// An upgrade from its plan to its end. The masters have the release 9.0.0.

import assert from "node:assert/strict";
import { card, confirm, inspect, kontiki, kubectl, open, press, row, runAll, see } from "./lab.mjs";

const ROLLOUT_MS = 300000;

await kubectl('patch clusterconfig cluster --type=merge -p {"spec":{"rollout":{"soakSeconds":5}}}');
const status = (field) => kubectl(`get clusterconfig cluster -o jsonpath={.status.${field}}`);
const first = await status("version");
const page = await open(await kontiki("dashboard --no-browser"));
await page.getByRole("link", { name: "Upgrade" }).click();
const rollout = page.getByLabel("Rollout");

async function start() {
  await see(page, "Available: 9.0.0");
  await page.getByLabel("Version", { exact: true }).fill("9.0.0");
  await press(page, "Check");
  await see(page.getByRole("list", { name: "Steps" }), `worker-1: ${first} to 9.0.0`);
  await see(page, /keys of other machines are checked when they download it|All machines have 9\.0\.0/);
  await inspect(page, "upgrade-plan");
  await confirm(page, "Start the upgrade", () => inspect(page, "upgrade-confirm"));
}

async function reach(version) {
  await rollout.getByText(`All machines run ${version}`).waitFor({ timeout: ROLLOUT_MS });
  assert.equal(await kubectl("get machines.kontiki.dev -o jsonpath={.items[*].status.observed.version}"), `${version} ${version}`);
}

await runAll({
  async "a plan says what blocks an upgrade"() {
    await page.getByLabel("Version", { exact: true }).fill("8.0.0");
    await press(page, "Check");
    await see(row(card(page, "Plan for 8.0.0"), "Blocks"), "have no release 8.0.0");
    assert.equal(await page.getByRole("button", { name: "Start the upgrade" }).count(), 0);
    await inspect(page, "upgrade-blocked");
  },

  async "an upgrade is cancelled"() {
    await start();
    await confirm(page, `Return to ${first}`);
    await reach(first);
  },

  async "an upgrade is paused, resumed, and followed while its master restarts"() {
    await start();
    await press(page, "Pause");
    await rollout.getByText(`Paused: ${first} to 9.0.0`).waitFor({ timeout: ROLLOUT_MS });
    await inspect(page, "upgrade-paused");
    await press(page, "Resume");
    await reach("9.0.0");
    await inspect(page, "upgrade-done");
  },

  async "it is rolled back, repeated and finalized"() {
    await confirm(page, "Roll back");
    await reach(first);
    await start();
    await reach("9.0.0");
    await confirm(page, "Finalize", (dialog) => see(dialog, "cannot be undone"));
    await see(page, "The masters have no other release");
    await page.getByText("You can still roll back").waitFor({ state: "detached" });
    assert.equal(await status("finalizedVersion"), "9.0.0");
  },
});
