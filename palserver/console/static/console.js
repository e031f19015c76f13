// Live updates: polls the current page, and replaces the data-live elements that have changed.
"use strict";

const refreshIntervalMs = 1000 * document.body.dataset.everyS;
const timeoutMs = 1000 * document.body.dataset.timeoutS;
const stale = document.getElementById("stale");
const search = document.getElementById("search");
let timer, activeController, selectedAt = 0, updatedAt = new Date();

// A user can appear under several features, and several times under one, with the same links.
function listSameLinks(element, link) {
  const getFeature = (a) => a.closest("article")?.getAttribute("aria-label");
  const isSame = (a) => a.href === link.href && getFeature(a) === getFeature(link);
  return [...element.querySelectorAll("a")].filter(isSame);
}

// Preserves focus and scroll positions, and leaves recently selected text alone for copying.
function replaceContent(element, fresh) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && selection.containsNode(element, true);
  const isBeingCopied = isSelected && Date.now() < selectedAt + 20000;
  if (!fresh || isBeingCopied || element.innerHTML === fresh.innerHTML) return;
  const focused = document.activeElement;
  const focusIndex = listSameLinks(element, focused).indexOf(focused);
  const offsets = [...element.querySelectorAll(".scroll")].map((box) => box.scrollLeft);
  element.replaceChildren(...fresh.childNodes);
  element.querySelectorAll(".scroll").forEach((box, i) => (box.scrollLeft = offsets[i] ?? 0));
  if (focusIndex < 0) return;
  const links = listSameLinks(element, focused);
  (links[focusIndex] ?? links.at(-1))?.focus({ preventScroll: true });
}

async function update() {
  clearTimeout(timer);
  activeController?.abort();
  if (document.hidden) return;
  const controller = (activeController = new AbortController());
  const deadline = setTimeout(() => controller.abort(), timeoutMs);
  let waitMs = refreshIntervalMs, problem = "This server is not responding.";
  try {
    const response = await fetch(location.href, {
      headers: { Accept: "text/html" },
      signal: controller.signal,
    });
    if (response.redirected) return location.reload(); // The session has expired.
    if (response.headers.has("Retry-After")) {
      problem = "This server is busy.";
      waitMs = Math.max(waitMs, 1000 * response.headers.get("Retry-After") || 0);
    }
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (page.getElementById("top")) {
      for (const element of document.querySelectorAll("[data-live]")) {
        replaceContent(element, page.getElementById(element.id));
      }
      problem = "";
      updatedAt = new Date();
    }
  } catch {
    // The problem is shown below.
  }
  clearTimeout(deadline);
  if (controller !== activeController) return; // A newer request has replaced this one.
  const text = problem && `${problem} Last updated: ${updatedAt.toLocaleString()}.`;
  if (stale.textContent !== text) stale.textContent = text;
  stale.hidden = !problem;
  timer = setTimeout(update, waitMs);
}

function onSearch(event) {
  event.preventDefault();
  history.replaceState(null, "", `/?${new URLSearchParams(new FormData(search))}`);
  clearTimeout(timer);
  timer = setTimeout(update, 200);
}

search?.addEventListener("input", onSearch);
search?.addEventListener("submit", onSearch);
document.addEventListener("selectionchange", () => (selectedAt = Date.now()));
document.addEventListener("visibilitychange", update);
timer = setTimeout(update, refreshIntervalMs);
