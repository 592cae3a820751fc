// Backups to S3, from the settings to the snapshot in the bucket. S3_ENDPOINT and S3_DESTINATION name the bucket.

import assert from "node:assert/strict";
import { card, confirm, downloaded, go, inspect, kontiki, kubectl, open, press, runAll, see } from "./lab.mjs";

const ROLLOUT_MS = 240000;
const { S3_ENDPOINT, S3_DESTINATION, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY } = process.env;

const credentials = (name, password) =>
  kubectl(`-n kube-system create secret generic ${name} --from-literal=username=${AWS_ACCESS_KEY_ID} --from-literal=password=${password}`);
await kubectl('patch clusterconfig cluster --type=merge -p {"spec":{"rollout":{"soakSeconds":0}}}');
const page = await open(await kontiki("dashboard --no-browser"));
await page.locator(".user").waitFor();
const schedule = card(page, "Scheduled backups");

async function change(settings) {
  await go(page, "/backups");
  await page.getByRole("link", { name: "Change the schedule" }).click();
  for (const [name, value] of Object.entries(settings)) await page.getByLabel(`backups.${name}`, { exact: true }).fill(value);
  await page.getByRole("button", { name: /^Review/ }).click();
  await press(page.getByRole("dialog"), "Apply");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await go(page, "/backups");
}

await runAll({
  async "a bucket that refuses its credentials is shown as failing"() {
    await credentials("wrong", "wrong");
    await change({ destination: S3_DESTINATION, s3Endpoint: S3_ENDPOINT, s3CredentialsSecret: "wrong", interval: "1m" });
    await schedule.getByText("Failing").waitFor({ timeout: ROLLOUT_MS });
    await see(schedule, S3_DESTINATION);
    await inspect(page, "bucket-failing");
    await go(page, "/");
    await page.getByRole("link", { name: "Check the backup settings" }).waitFor();
  },

  async "the snapshot that the page names is in the bucket, and the recovery file opens it"() {
    await credentials("right", AWS_SECRET_ACCESS_KEY);
    await change({ s3CredentialsSecret: "right" });
    const key = await downloaded(page, () => confirm(page, "Download the recovery file"));
    await schedule.locator(".badge.good").waitFor({ timeout: ROLLOUT_MS });
    const [name] = (await schedule.getByRole("table").innerText()).match(/kontiki-\S+\.snapshot/);
    await inspect(page, "bucket");
    const verified = await kontiki(`snapshot verify ${S3_DESTINATION}/${name} --backups-s3-endpoint ${S3_ENDPOINT} --recovery-file ${key}`);
    assert.match(verified, /revision/);
  },
});
