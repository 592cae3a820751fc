// Bundles the dashboard into the directory that is the argument. Each file is compressed, and has
// the hash of its content in its name. Terminal, editor and OpenID Connect load when they are used.

import fs from "node:fs";
import path from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const dir = process.argv[2];
const { outputFiles, metafile } = await build({
  entryPoints: ["src/main.tsx", "src/icon.svg"],
  entryNames: "[name]-[hash]",
  loader: { ".svg": "copy" },
  outdir: dir,
  bundle: true,
  splitting: true,
  minify: true,
  format: "esm",
  target: "es2022",
  legalComments: "none",
  metafile: true,
  write: false,
});

fs.rmSync(dir, { recursive: true, force: true });
fs.mkdirSync(dir, { recursive: true });
const write = (name, content) => fs.writeFileSync(path.join(dir, name), gzipSync(content, { level: 9 }));
outputFiles.forEach((file) => write(path.basename(file.path), file.contents));

const names = outputFiles.map((file) => path.basename(file.path));
const find = (_, stem, extension) => names.find((name) => name.startsWith(`${stem}-`) && name.endsWith(`.${extension}`));
write("index.html", fs.readFileSync("src/index.html", "utf8").replace(/{{(\w+)\.(\w+)}}/g, find));

const packages = new Set(Object.keys(metafile.inputs).flatMap((input) => input.match(/^.*node_modules\/(@[^/]+\/)?[^/]+/)?.[0] ?? []));
const licence = (root) => {
  const file = fs.readdirSync(root).find((name) => /^licen[cs]e/i.test(name));
  return `${root.split("node_modules/").pop()}\n\n${fs.readFileSync(path.join(root, file), "utf8")}\n`;
};
write("licences.txt", [...packages].sort().map(licence).join("\n"));
