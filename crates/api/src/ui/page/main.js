// @ts-check
/** Shows the screen of the address, and asks the cluster again and again while somebody looks. */
import { ask } from './api.js';
import { draw, h } from './draw.js';
import { own } from './own.js';
import { may, words } from './parts.js';
import { SCREENS } from './screens.js';
import { badge, health } from './status.js';
import { taskPanel } from './tasks.js';
import { reveal, tree } from './tree.js';
import { SLOW_MS, share } from './watch.js';

const INTERVAL_MS = 2000;
/** What to do if the server does not answer. Every machine serves the page to those who have signed in. */
const SILENT = location.protocol === 'https:'
  ? 'This machine does not answer: open the page of another one'
  : '`cairn ui` does not answer: start it again, and open its link';
/** From then on the page says that it is old. */
const OLD_MS = 5000;

const element = (/** @type {string} */ id) => /** @type {HTMLElement} */ (document.getElementById(id));
const [main, nav, old, header] = [element('main'), element('screens'), element('old'), element('own')];

/** Stands for what somebody may not see. @param {string} name */
const hidden = (name) => ({ status: { time: Date.now(), usage: {}, osd: {} }, osds: { osds: [] }, df: { pools: [] } }[name] ?? []);

/** The newest answers, by path, and when each was asked for. @type {Record<string, any>} */
const data = {};
/** @type {Record<string, number>} */
const asked = {};
let answered = performance.now();
let failure = '';
let screen = SCREENS[0];
let isAsking = false;
/** Changes so far. What was asked for before one of them is old. */
let changes = 0;

/** The lists of the tree that somebody may see. */
const inTree = () => ['nodes', 'vms'].filter((name) => data.me?.sees.includes(`/${name}`));

/** What the screen shows: all of it, and what is asked for now. */
function needs() {
  const query = new URLSearchParams(location.search);
  const [all, slow] = [screen.needs, screen.slow ?? []].map((names) => (typeof names === 'function' ? names(query) : names));
  const now = performance.now();
  const isDue = (/** @type {string} */ name) => !(now - asked[name] < SLOW_MS);
  return { all: ['me', ...all, ...slow], due: [...new Set([...all, ...inTree(), ...(data.me?.sees.includes('/') ? ['status'] : [])]), ...['me', ...slow].filter(isDue)] };
}

async function refresh() {
  if (isAsking || document.hidden) return;
  isAsking = true;
  const [address, known] = [location.href, changes];
  try {
    await Promise.all(needs().due.map(async (name) => {
      const now = performance.now();
      data[name] = await ask(name).catch((error) => {
        if (error.status !== 403) throw error;
        return hidden(name);
      });
      if (changes === known) asked[name] = now;
      share(name, data[name], asked[name] ?? -Infinity);
    }));
    [answered, failure] = [performance.now(), ''];
  } catch (error) {
    // The session has ended: the server shows where to sign in, and leads back here.
    if (/** @type {any} */ (error).status === 401 && location.protocol === 'https:' && !document.querySelector('dialog[open]')) location.reload();
    // A server that has ended gives no answer, and a page that was opened without the link gets no JSON.
    const isOwn = error instanceof Error && !(error instanceof TypeError || error instanceof SyntaxError);
    failure = isOwn ? error.message : SILENT;
  }
  isAsking = false;
  paint();
  if (location.href !== address || changes !== known || (!failure && inTree().some((name) => !(name in data)))) refresh();
}

/** Says so when what is shown is old. */
function warn() {
  const age_ms = performance.now() - answered;
  const isOld = failure !== '' || (age_ms > OLD_MS && !document.hidden);
  draw(old, ...(isOld ? words(`No news for ${Math.round(age_ms / 1000)} s: what you see is old. ${failure}`) : []));
  old.hidden = !isOld;
}

/** Whether somebody may see something of a screen. @param {import('./screens.js').Screen} screen */
function isOpen({ sees, isUnfiltered }) {
  if (!data.me) return true;
  return isUnfiltered ? data.me.sees.includes('/') || may(data.me, sees) : data.me.sees.includes(sees);
}

function menu() {
  const shown = SCREENS.filter((screen) => !screen.partOf && isOpen(screen));
  draw(nav, ...shown.map(({ path, name }) => h('a', { href: path, 'aria-current': path === (screen.partOf ?? screen.path) ? 'page' : null }, name)));
  draw(header, ...own(data.me));
  const verdict = data.status?.health && badge(failure ? ['Health unknown', 'off'] : health(data.status));
  draw(element('health'), verdict ? h('a', { href: '/' }, verdict) : '');
  if (data.me) draw(element('tasks'), taskPanel(data.me));
  element('tree').parentElement?.toggleAttribute('hidden', !inTree().length);
  if (inTree().every((name) => name in data)) draw(element('tree'), ...tree(data.nodes ?? [], data.vms ?? []));
  reveal(element('tree'));
}

function paint() {
  warn();
  menu();
  if (!isOpen(screen)) {
    const first = SCREENS.find(isOpen);
    if (!first) return draw(main, h('h1', null, 'You have no role yet'), h('p', null, 'Ask an admin for one.'));
    history.replaceState(null, '', first.path);
    return show();
  }
  if (needs().all.every((name) => name in data)) draw(main, ...h('main', null, screen.view(data, new URLSearchParams(location.search))).children);
}

function show() {
  // The former address of a console.
  if (location.pathname === '/screen') history.replaceState(null, '', `/vm${location.search.replace('vm=', 'name=') || '?'}&tab=console`);
  screen = SCREENS.find(({ path }) => path === location.pathname) ?? SCREENS[0];
  document.title = `${new URLSearchParams(location.search).get('name') ?? screen.name} · cairn`;
  draw(main, h('p', { class: 'dim loading' }, 'Loading…'));
  paint();
  refresh();
}

document.addEventListener('click', (event) => {
  const link = /** @type {Element} */ (event.target).closest?.('a[href^="/"]:not([download])');
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || event.button) return;
  event.preventDefault();
  history.pushState(null, '', link.getAttribute('href'));
  show();
  main.focus({ preventScroll: true });
  if (!link.closest('.choices')) scrollTo(0, 0);
});
addEventListener('popstate', show);
addEventListener('paint', paint);
addEventListener('changed', () => {
  changes += 1;
  Object.keys(asked).forEach((name) => delete asked[name]);
  refresh();
});
document.addEventListener('visibilitychange', refresh);
setInterval(refresh, INTERVAL_MS);
setInterval(warn, 1000);
show();
