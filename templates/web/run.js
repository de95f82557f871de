// Keeps the page of a run up to date. Without this script the page is complete, and loads itself again.
"use strict";
(() => {
  const page = document.querySelector("[data-stream]");

  // A page that is loaded while the server restarts would be an error page for ever.
  const status = async () => {
    const { status } = await fetch(location.href, { method: "HEAD" }).catch(() => ({ status: 0 }));
    return status === 429 || status >= 500 ? 0 : status;
  };
  if (!page) return void setInterval(async () => { if (await status()) location.reload(); }, 10000); // the list of runs

  const lost = document.getElementById("connection");
  let clock = { now: +page.dataset.now, speed: +page.dataset.speed, at: performance.now() };

  const pad = (number) => String(number).padStart(2, "0");
  // As `duration` and `hours` of the templates write it.
  const spell = (ms, asClock) => {
    const all = Math.max(0, Math.floor(ms / 1000));
    const [days, hours, minutes, seconds] = [all / 86400, all / 3600 % 24, all / 60 % 60, all % 60].map(Math.floor);
    if (asClock) return `${pad(Math.floor(all / 3600))}:${pad(minutes)}:${pad(seconds)}`;
    if (days) return `${days}d` + (hours ? `${pad(hours)}h` : "");
    if (hours) return `${hours}h` + (minutes ? `${pad(minutes)}m` : "");
    if (minutes) return seconds ? `${minutes}m${pad(seconds)}s` : `${minutes} min`;
    return `${seconds}s`;
  };

  const tick = () => {
    const now = clock.now + (performance.now() - clock.at) * clock.speed;
    for (const each of document.querySelectorAll(".ticks")) {
      const { from, until } = each.dataset;
      const text = spell(until ? until - now : now - from, "clock" in each.dataset);
      if (each.textContent !== text) each.textContent = text;
    }
    for (const each of document.querySelectorAll("progress[data-from]")) {
      each.value = Math.min(now - each.dataset.from, each.max);
    }
    for (const each of document.querySelectorAll("rect[data-from]")) {
      const { from, to } = each.dataset;
      const end = Math.min(100, 100 * (now - from) / (to - from));
      each.setAttribute("width", Math.max(0.6, end - each.getAttribute("x")));
    }
  };

  const made = (html) => {
    const template = document.createElement("template");
    template.innerHTML = html;
    return template.content.firstElementChild;
  };

  // Names each control by the request that it belongs to, and its place there: others come and go.
  const controls = (part) => {
    const [found, counts] = [new Map(), new Map()];
    for (const each of part.querySelectorAll("a, button, details, summary")) {
      if (each.closest("[data-part]") !== part) continue; // a step inside a phase
      const kind = `${each.closest("[data-key]")?.dataset.key} ${each.tagName} ${each.name}`;
      counts.set(kind, (counts.get(kind) ?? 0) + 1);
      found.set(`${kind} ${counts.get(kind)}`, each);
    }
    return found;
  };

  // What was opened or has the focus in the old part, is so in the new one.
  const replace = (old, part) => {
    const [before, focused] = [controls(old), document.activeElement];
    old.replaceWith(part);
    for (const [name, each] of controls(part)) {
      const was = before.get(name);
      if (was?.matches("details")) each.open = was.open;
      if (was === focused) each.focus({ preventScroll: true });
    }
  };

  const arrange = (place, parts) => {
    for (const old of [...place.children]) if (!parts.includes(old)) old.remove();
    parts.forEach((part, index) => {
      if (place.children[index] !== part) place.insertBefore(part, place.children[index] ?? null);
    });
  };

  const show = (news) => {
    clock = { now: news.now, speed: news.speed, at: performance.now() };
    const parts = new Map([...page.querySelectorAll("[data-part]")].map((each) => [each.dataset.part, each]));
    const named = (names) => names.map((name) => parts.get(name));
    // Steps come before their phase, which arrives empty and takes them over as they are.
    for (const [name, html] of Object.entries(news.parts)) {
      const [part, old, focused] = [made(html), parts.get(name), document.activeElement];
      if (old) replace(old, part);
      parts.set(name, part);
      const rows = part.querySelector("[data-rows]");
      if (rows) arrange(rows, named(JSON.parse(rows.dataset.rows)));
      if (rows?.contains(focused)) focused.focus({ preventScroll: true });
    }
    for (const [list, names] of Object.entries(news.lists)) {
      const place = page.querySelector(`[data-list="${list}"]`);
      if (place) arrange(place, named(names));
    }
    tick();
  };

  let [changes, version, lastEvent] = [null, page.dataset.version, 0];
  const connect = () => {
    changes?.close();
    lastEvent = Date.now();
    if (document.hidden) return; // browsers have at most six connections to a site, for all its pages
    changes = new EventSource(`${page.dataset.stream}?after=${version}`);
    changes.onmessage = (event) => {
      [lost.hidden, lastEvent, version] = [true, Date.now(), event.lastEventId || version];
      show(JSON.parse(event.data));
    };
    changes.onerror = async () => {
      lost.hidden = false;
      if (changes.readyState !== EventSource.CLOSED) return; // it tries again by itself
      // Refused, for example as the sign-in has ended: the page then says why.
      if (await status() >= 400) location.reload(); else setTimeout(connect, 3000);
    };
  };
  document.addEventListener("visibilitychange", connect);
  connect();
  tick();
  setInterval(() => {
    tick();
    // The server tells the time every 15 seconds, unless one of both computers was asleep.
    if (Date.now() - lastEvent > 40000) connect();
  }, 250);
})();
