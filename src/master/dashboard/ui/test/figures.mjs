// `make bench ONLY=dashboard`: the first page, and what the dashboard costs an idle master.

import { kontiki, open, runAll, see, sleep } from "./lab.mjs";

const IDLE_MS = 30000;
const LOADS = 5;

/** The master's resident memory and its share of a core, while no request comes from outside. */
async function idle(when) {
  const read = async () => {
    const metrics = await kontiki("get --raw /metrics");
    return ["process_resident_memory_bytes", "process_cpu_seconds_total"].map((name) => Number(metrics.match(`\n${name} (.*)`)[1]));
  };
  const [, before] = await read();
  await sleep(IDLE_MS);
  const [bytes, after] = await read();
  console.log(`  idle master, ${when}: ${(bytes / 1e6).toFixed(1)} MB, ${(((after - before) * 1e5) / IDLE_MS).toFixed(2)} % of a core`);
}

await runAll({
  async "the dashboard (goals: 5 MB and no CPU; 500 kB and 1 s)"() {
    await idle("before its first use");
    for (let load = 0; load < LOADS; load++) {
      const page = await open(await kontiki("dashboard --no-browser"));
      await see(page, "The cluster is healthy");
      const { ms, bytes } = await page.evaluate(() => ({
        ms: performance.now(),
        bytes: performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0),
      }));
      console.log(`  first page with an empty cache and the login: ${ms.toFixed(0)} ms, ${(bytes / 1000).toFixed(0)} kB`);
      await page.context().close();
    }
    await idle("afterwards");
  },
});
