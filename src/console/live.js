// Keeps the part of a page that is marked `data-live` up to date, and searches while the user types.
// The console renders all content. Every page also works without this script.
const REFRESH_MS = 2000;
const TIMEOUT_MS = 20000;
const live = document.querySelector("[data-live]");
const filters = document.querySelector("form[role=search]");
const offline = document.getElementById("offline");
let shown = null;
let newest = 0;

async function refresh() {
  const request = ++newest;
  let fresh = null;
  try {
    const response = await fetch(location.href, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    fresh = new DOMParser().parseFromString(await response.text(), "text/html");
  } catch {
    // The notice below reports it.
  }
  if (request !== newest) return;
  const content = fresh?.querySelector("[data-live]");
  offline.hidden = Boolean(content);
  if (!content) return;
  if (!filters && fresh.querySelector("form[role=search]")) return location.reload();
  document.title = fresh.title;
  const sections = document.querySelector("header nav");
  const freshSections = fresh.querySelector("header nav");
  if (!sections.isEqualNode(freshSections)) sections.replaceWith(freshSections);
  document.querySelector("footer").textContent = fresh.querySelector("footer").textContent;
  const isSelecting = !getSelection().isCollapsed && live.contains(getSelection().anchorNode);
  if (content.innerHTML === shown || isSelecting || live.matches(":active")) return;
  shown = content.innerHTML;
  replace(content);
}

// Replaces the content, and keeps the keyboard focus and the scroll positions of tables.
function replace(content) {
  const href = live.contains(document.activeElement) && document.activeElement.getAttribute("href");
  const sameLinks = () => [...live.querySelectorAll("a")].filter((it) => it.getAttribute("href") === href);
  const index = sameLinks().indexOf(document.activeElement);
  const scrolled = [...live.querySelectorAll(".scroll")].map((it) => it.scrollLeft);
  live.replaceChildren(...content.childNodes);
  sameLinks()[index]?.focus({ preventScroll: true });
  live.querySelectorAll(".scroll").forEach((it, nth) => (it.scrollLeft = scrolled[nth] ?? 0));
}

async function poll() {
  if (!document.hidden) await refresh().catch(() => (offline.hidden = false));
  setTimeout(poll, REFRESH_MS);
}

if (live) setTimeout(poll, REFRESH_MS);

filters?.addEventListener("input", () => {
  history.replaceState(null, "", "?" + new URLSearchParams(new FormData(filters)));
  refresh();
});

addEventListener("keydown", (event) => {
  if (event.key === "/" && filters && !filters.contains(event.target)) {
    event.preventDefault();
    filters.querySelector("input").focus();
  }
});

// Signing can take seconds, or wait for a touch on a hardware key.
const buttons = document.querySelectorAll("form[method=post] button");
addEventListener("submit", () => setTimeout(() => buttons.forEach((it) => (it.disabled = true))));
addEventListener("pageshow", () => buttons.forEach((it) => (it.disabled = false)));
