import assert from "node:assert/strict";
import { go, kontiki, open, runAll, see } from "./lab.mjs";

const PODS = 10000;

await runAll({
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
