// What the tests share. tests/src/browser.rs starts their lab, and sets the environment.
// With SCREENSHOTS=DIR they also save the pages that they check.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import axe from "axe-core";
import { chromium } from "playwright-core";

export const dir = fs.mkdtempSync(`${os.tmpdir()}/kontiki-dashboard-`);
process.on("exit", () => fs.rmSync(dir, { recursive: true }));

export function run(program, line, input = "") {
  return new Promise((resolve, reject) => {
    const child = execFile(program, line.split(" "), (error, output) => (error ? reject(error) : resolve(output.trim())));
    child.stdin.on("error", () => {}).end(input);
  });
}

export const kontiki = (line, input) => run(process.env.KONTIKI, line, input);
export const kubectl = (line, input) => run("kubectl", `--cache-dir=${dir}/cache ${line}`, input);

const TIMEOUT_MS = 60000;
const browser = await chromium.launch({ executablePath: "/usr/bin/chromium", args: ["--no-proxy-server", "--ignore-certificate-errors"] });
/** Script errors and violations of the content security policy. */
const errors = [];

/** A page in a browser of its own. */
export async function open(url) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 }, colorScheme: "light" });
  context.setDefaultTimeout(TIMEOUT_MS);
  const page = await context.newPage();
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("console", (message) => /Content Security Policy|Trusted/.test(message.text()) && errors.push(message.text()));
  await page.goto(url);
  return page;
}

export const go = (page, path) => page.evaluate((path) => (location.hash = path), path);
export const see = (page, text) => page.getByText(text).first().waitFor();
export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export async function until(what, condition) {
  for (const start = Date.now(); !(await condition()); await sleep(200)) {
    assert.ok(Date.now() - start < TIMEOUT_MS, what);
  }
}

/** Checks the page with axe's rules, and that nothing is wider than the window. */
export async function inspect(page, name) {
  if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}.png` });
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  const { violations } = await page.evaluate("axe.run({ preload: false, resultTypes: ['violations'] })");
  assert.deepEqual(
    violations.map(({ id, nodes }) => `${name}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
    [],
  );
  assert.ok(
    await page.evaluate(() => [...document.querySelectorAll("html, main")].every((e) => e.scrollWidth <= e.clientWidth)),
    `${name} is too wide`,
  );
}

/** Runs the tests in their order, and goes on after a failure. */
export async function runAll(tests) {
  for (const [name, test] of Object.entries(tests)) {
    const start = Date.now();
    try {
      await test();
      assert.deepEqual(errors.splice(0), []);
      console.log(`ok: ${name} (${Date.now() - start} ms)`);
    } catch (error) {
      const pages = browser.contexts().flatMap((context) => context.pages());
      console.log(`FAILED: ${name}`, error, errors.splice(0), await pages.at(-1)?.locator("body").innerText());
      process.exitCode = 1;
    }
  }
  await browser.close();
}
