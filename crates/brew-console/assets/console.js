// @ts-check
// The pages work without this script. It keeps the live parts current, and shows that a form is being sent.

/** The server sends the banner every two seconds. After this long without it, the page is out of date. */
const SILENCE_MS = 15_000;

/**
 * The keys of the ticked boxes. They outlast an update that lacks them because a server could not be read.
 * @type {Set<string>}
 */
const ticked = new Set();

/**
 * The value alone is ambiguous, because a row and a waiting event of one database can have the same id.
 * @param {HTMLInputElement} box
 */
const key = (box) => `${box.name} ${box.value}`;

/**
 * Replaces the contents of `region`, and keeps what the operator has ticked, opened or focused.
 * @param {Element} region
 * @param {string} html
 */
function update(region, html) {
  const boxes = () => [...region.querySelectorAll("input")];
  const sections = () => [...region.querySelectorAll("details")];
  for (const box of boxes()) box.checked ? ticked.add(key(box)) : ticked.delete(key(box));
  const focused = boxes().find((box) => box === document.activeElement);
  const opened = new Set(sections().filter((section) => section.open).map((section) => section.id));
  region.innerHTML = html;
  for (const section of sections()) section.open = opened.has(section.id);
  for (const box of boxes()) {
    box.checked = ticked.has(key(box));
    if (focused && key(box) === key(focused)) box.focus({ preventScroll: true });
  }
}

/**
 * Replaces the contents of `region` with each fragment that the server renders.
 * @param {Element} region
 */
function follow(region) {
  /** @type {EventSource | undefined} */
  let source;
  let silence = 0;
  const isFinal = () => region.querySelector("[data-final]") !== null;
  /** @param {boolean} online */
  const show = (online) => document.getElementById("offline")?.toggleAttribute("hidden", online);

  function expectBanner() {
    clearTimeout(silence);
    silence = setTimeout(() => show(document.hidden || isFinal()), SILENCE_MS);
  }

  // A hidden tab disconnects, because browsers allow only six connections to a host.
  function connect() {
    source?.close();
    if (document.hidden || isFinal()) return;
    let failures = 0;
    source = new EventSource(region.getAttribute("data-live") ?? "");
    expectBanner();
    source.onmessage = (event) => {
      update(region, event.data);
      if (isFinal()) source?.close();
    };
    let banner = "";
    source.addEventListener("attention", (event) => {
      const element = document.getElementById("attention");
      if (element && banner !== event.data) element.outerHTML = banner = event.data;
      failures = 0;
      show(true);
      expectBanner();
    });
    // The server ends each stream after some minutes, so one error is normal.
    source.onerror = () => show(++failures < 2 && source?.readyState !== EventSource.CLOSED);
  }
  document.addEventListener("visibilitychange", connect);
  connect();
}

document.querySelectorAll("[data-live]").forEach(follow);

addEventListener("click", ({ target }) => {
  if (!(target instanceof Element) || !target.matches("[data-select-all]")) return;
  const boxes = [...(target.closest("section")?.querySelectorAll("input") ?? [])];
  const isSelecting = boxes.some((box) => !box.checked);
  for (const box of boxes) box.checked = isSelecting;
});
addEventListener("submit", (event) => event.submitter?.setAttribute("aria-busy", "true"));
addEventListener("pageshow", () => document.querySelector("[aria-busy]")?.removeAttribute("aria-busy"));
