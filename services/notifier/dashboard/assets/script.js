// The page is complete without this script. It replaces the parts that have changed with the server's
// new rendering, and shows a notice when no updates arrive.
"use strict";

const feed = document.getElementById("feed");
const feedText = document.getElementById("feed-text");
let heardAt = 0;

function clock(ms) { return new Date(ms).toISOString().slice(11, 19); }

function show(state, text) {
  if (feed.className !== "feed " + state) feed.className = "feed " + state;
  if (feedText.textContent !== text) feedText.textContent = text;
}

// busy reports whether the user has selected text in a part.
function busy(part) {
  const selection = document.getSelection();
  return selection && !selection.isCollapsed && part.contains(selection.anchorNode);
}

// keyOf names a link or a summary, so that the next rendering can give it the focus again.
function keyOf(control) { return control.getAttribute("href") ?? control.parentElement.dataset.key; }

function replace(html) {
  const fresh = new DOMParser().parseFromString(html, "text/html");
  for (const group of fresh.querySelectorAll("[data-shape]")) {
    const shown = document.getElementById(group.id);
    if (shown && shown.dataset.shape !== group.dataset.shape) shown.replaceWith(group);
  }
  for (const part of fresh.querySelectorAll("[data-part]")) {
    const shown = document.getElementById(part.id);
    if (!shown) continue;
    const open = new Set([...shown.querySelectorAll("details[open]")].map((d) => d.dataset.key));
    for (const details of part.querySelectorAll("details")) details.open = open.has(details.dataset.key);
    if (shown.outerHTML === part.outerHTML || busy(shown)) continue;
    const focused = shown.contains(document.activeElement) ? keyOf(document.activeElement) : null;
    shown.replaceWith(part);
    if (focused) for (const control of part.querySelectorAll("a, summary")) if (keyOf(control) === focused) control.focus({ preventScroll: true });
  }
}

function listen() {
  const source = new EventSource(document.body.dataset.stream);
  source.addEventListener("page", (event) => {
    const page = JSON.parse(event.data);
    heardAt = Date.now();
    document.title = page.title;
    replace(page.html);
    show("live", "live");
  });
  source.addEventListener("alive", () => { heardAt = Date.now(); show("live", "live"); });
  source.onerror = () => {
    show("lost", heardAt ? "not connected: this is of " + clock(heardAt) + " UTC" : "not connected: this is as loaded");
    if (source.readyState === EventSource.CLOSED) setTimeout(listen, 5000);
  };
}

listen();
