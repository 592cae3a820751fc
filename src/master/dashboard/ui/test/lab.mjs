// What the tests share. tests/src/browser.rs starts their lab, and sets the environment.
// With SCREENSHOTS=DIR they also save the pages that they check, and ONLY=REGEX selects tests.
// TEST_BROWSER=firefox runs them in Firefox.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import axe from "axe-core";
import { chromium } from "playwright-core";
// Later releases of Playwright send a command that no released Firefox knows.
import { firefox } from "playwright-for-firefox";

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
const FIREFOX_DOWNLOADS = fs.mkdtempSync(`${dir}/downloads-`);
const isFirefox = process.env.TEST_BROWSER === "firefox";
const browser = await (isFirefox
  ? firefox.launch({
      channel: "moz-firefox",
      downloadsPath: FIREFOX_DOWNLOADS,
      executablePath: "/usr/bin/firefox-esr",
      firefoxUserPrefs: { "network.proxy.type": 0 },
    })
  : chromium.launch({
      executablePath: "/usr/bin/chromium",
      args: ["--no-proxy-server", "--ignore-certificate-errors"],
      ignoreDefaultArgs: ["--disable-back-forward-cache"],
    }));
/** Script errors and violations of the content security policy. */
const errors = [];

/** A page in a browser of its own. */
export async function open(url) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 860 }, colorScheme: "light", ignoreHTTPSErrors: isFirefox });
  context.setDefaultTimeout(TIMEOUT_MS);
  const page = await context.newPage();
  page.on("pageerror", (error) => errors.push(error.stack));
  page.on("console", (message) => /Content.Security.Policy|Trusted/.test(message.text()) && errors.push(message.text()));
  await page.goto(url);
  return page;
}

export const go = (page, path) => page.evaluate((path) => (location.hash = path), path);
export const see = (page, text) => page.getByText(text).first().waitFor();
export const press = (scope, name) => scope.getByRole("button", { name, exact: true }).click();

/** Presses a button of the page, and then the same one in its dialog. */
export async function confirm(page, name, inDialog = async () => {}) {
  await press(page.locator("main"), name);
  await inDialog(page.getByRole("dialog"));
  await press(page.getByRole("dialog"), name);
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

export const card = (page, title) => page.locator(".card").filter({ has: page.getByRole("heading", { name: title, exact: true }) });
export const row = (scope, text) => scope.getByRole("row").filter({ hasText: text });

/** Firefox saves a download that the page has made itself, and does not report it. */
async function downloadedInFirefox(action) {
  const files = () => fs.readdirSync(FIREFOX_DOWNLOADS).map((name) => `${FIREFOX_DOWNLOADS}/${name}`);
  const before = files();
  const isComplete = (path) => !before.includes(path) && !path.endsWith(".part") && fs.statSync(path).size > 0;
  await action();
  await until("the file is saved", () => files().some(isComplete));
  return files().find(isComplete);
}

/** Saves the file that an action downloads, and returns its path. */
export async function downloaded(page, action) {
  if (isFirefox) return downloadedInFirefox(action);
  const [download] = await Promise.all([page.waitForEvent("download"), action()]);
  const path = `${dir}/${download.suggestedFilename()}`;
  await download.saveAs(path);
  return path;
}

/** Logs in a new user, who has a role as `kontiki kubeconfig create` binds it. */
export async function openAs(user, options) {
  fs.writeFileSync(`${dir}/${user}`, await kontiki(`kubeconfig create ${user} ${options}`));
  const page = await open(await kontiki(`dashboard --no-browser --kubeconfig ${dir}/${user}`));
  await page.locator(".user").getByText(user).waitFor();
  return page;
}

export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

export async function until(what, condition, timeoutMs = TIMEOUT_MS) {
  for (const start = Date.now(); !(await condition()); await sleep(200)) {
    assert.ok(Date.now() - start < timeoutMs, what);
  }
}

/** Checks the page with axe's rules in both themes, and that nothing is wider than the window. */
export async function inspect(page, name) {
  if (!(await page.evaluate("'axe' in window"))) await page.evaluate(axe.source);
  for (const colorScheme of ["dark", "light"]) {
    if (isFirefox) await page.evaluate((theme) => (document.documentElement.dataset.theme = theme), colorScheme);
    else await page.emulateMedia({ colorScheme });
    if (process.env.SCREENSHOTS) await page.screenshot({ path: `${process.env.SCREENSHOTS}/${name}-${colorScheme}.png` });
    const rules = colorScheme === "dark" ? { runOnly: ["color-contrast"] } : {};
    const { violations } = await page.evaluate(`axe.run(${JSON.stringify({ preload: false, resultTypes: ["violations"], ...rules })})`);
    assert.deepEqual(
      violations.map(({ id, nodes }) => `${name}, ${colorScheme}: ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
  }
  assert.ok(
    await page.evaluate(() => [...document.querySelectorAll("html, main")].every((e) => e.scrollWidth <= e.clientWidth)),
    `${name} is too wide`,
  );
}

/** Runs the tests in their order, and goes on after a failure. */
export async function runAll(tests) {
  for (const [name, test] of Object.entries(tests).filter(([name]) => name.match(process.env.ONLY))) {
    const start = Date.now();
    try {
      await test();
      assert.deepEqual(errors.splice(0), []);
      console.log(`ok: ${name} (${Date.now() - start} ms)`);
    } catch (error) {
      const pages = browser.contexts().flatMap((context) => context.pages());
      console.log(`FAILED: ${name}`, error, new Set(errors.splice(0)), await pages.at(-1)?.locator("body").innerText());
      process.exitCode = 1;
    }
  }
  await browser.close();
}
