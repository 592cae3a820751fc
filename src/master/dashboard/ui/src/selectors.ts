// Tells a label selector from other words in a filter. The API server parses it.

const KEY = "[\\w./-]+";
const VALUE = "[\\w.-]*";
const REQUIREMENT = `\\s*(!\\s*${KEY}|${KEY}(\\s*(==?|!=|<|>)\\s*${VALUE}|\\s+(in|notin)\\s*\\([\\w.,\\s-]*\\))?)\\s*`;
const SELECTOR = new RegExp(`^${REQUIREMENT}(,${REQUIREMENT})*$`);

/** Keys alone, as in `web`, are words. */
export const isSelector = (filter: string) => /[=!(<>]/.test(filter) && SELECTOR.test(filter);
