// @ts-check
// The pages work without this script. It keeps the live parts current, and shows that a form is being sent.

/**
 * Replaces the contents of `region` with each fragment that the server renders.
 * @param {Element} region
 */
function follow(region) {
  /** @type {EventSource | undefined} */
  let source;
  const isFinal = () => region.querySelector("[data-final]") !== null;
  /** @param {boolean} online */
  const show = (online) => document.getElementById("offline")?.toggleAttribute("hidden", online);

  // A hidden tab disconnects, because browsers allow only six connections to a host.
  function connect() {
    source?.close();
    if (document.hidden || isFinal()) return;
    let failures = 0;
    source = new EventSource(region.getAttribute("data-live") ?? "");
    source.onmessage = (event) => {
      region.innerHTML = event.data;
      failures = 0;
      show(true);
      if (isFinal()) source?.close();
    };
    // The server ends each stream after some minutes, so one error is normal.
    source.onerror = () => show(++failures < 2 && source?.readyState !== EventSource.CLOSED);
  }
  document.addEventListener("visibilitychange", connect);
  connect();
}

document.querySelectorAll("[data-live]").forEach(follow);

addEventListener("submit", (event) => event.submitter?.setAttribute("aria-busy", "true"));
addEventListener("pageshow", () => document.querySelector("[aria-busy]")?.removeAttribute("aria-busy"));
