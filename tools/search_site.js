// Print the best results of the site's own search for each query, as JSON.
// Usage: node search_site.js SITE QUERY...

const fs = require("fs");
const path = require("path");
const vm = require("vm");

const [site, ...queries] = process.argv.slice(2);
const element = () => ({ childNodes: [], lastChild: null, removeChild() {} });
const page = vm.createContext({
  SPHINX_HIGHLIGHT_ENABLED: false,
  document: { getElementById: element, addEventListener() {}, documentElement: { dataset: {} } },
  _ready() {},
  _: (text) => text,
});
page.window = page;
for (const file of ["_static/language_data.js", "_static/searchtools.js", "searchindex.js"]) {
  vm.runInContext(fs.readFileSync(path.join(site, file), "utf-8"), page);
}
page.queries = queries;
const resultsByQuery = vm.runInContext(
  "queries.map((query) => Search._performSearch(...Search._parseQuery(query)).slice(-3))",
  page,
);
// The best result is the last one.
console.log(
  JSON.stringify(resultsByQuery.map((results) => results.reverse().map(([name, , id]) => name + id))),
);
