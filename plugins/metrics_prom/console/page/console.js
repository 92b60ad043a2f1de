'use strict';
// The web console: requests, and the parts that pages are made of. Only `act` of actions.js changes anything.
// The scripts are loaded in this order: console.js, session.js, cluster.js, records.js, lists.js, pages.js.
//
// Names, keys and values come from clients. They reach the page through textContent and through
// URLSearchParams only, never as HTML.

const TICK_MS = 2000, SLOW = 3 /* ticks between lists */, SAMPLE_S = 5, SAMPLES = 180, ROWS_MAX = 1000;
const BEHIND_S = 15; // A group is behind if it has not committed a record of this age. Kafka's clients commit every 5 s.
const $ = id => document.getElementById(id);

const state = {
  cluster: null,      // the last answer about the cluster
  denied: false,      // the user may not describe the cluster
  nodes: new Map(),   // id -> {answer, error, options, samples: end_s -> sample, after, since: numbers of the last event and sample}
  lines: [],          // of the logs, oldest first: {key, node, starting, ms, line}
  sick: [],           // the first topics with a problem
  lags: new Map(),    // "TOPIC/GROUP", or "/GROUP" for all its topics -> samples [time_s, records], oldest first
  allProblems: false, // the user has expanded the list of problems
  page: null,         // see pages.js
  failure: undefined, // why the last request about the cluster has failed
  turn: 0,
};

// ---- data ----

// Arguments without a value are left out.
const query = args => new URLSearchParams(Object.entries(args).filter(([, value]) => value != null && value !== ''));

const addressArgs = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

// Put a filter or an order into the address, without a new entry in the history. An empty value removes it.
function remember(changes) {
  const args = new URLSearchParams(location.hash.slice(1));
  for (const [name, value] of Object.entries(changes)) {
    if (value === '') args.delete(name);
    else args.set(name, value);
  }
  history.replaceState(null, '', `#${args}`.replace(/=(?=&|$)/g, ''));
}

// The JSON of a response; an error is thrown. Each response also says whether this user can act.
async function bodyOf(answer) {
  const body = await answer.json().catch(() => ({error: `the answer is not from StreamIt (HTTP ${answer.status})`}));
  if (!answer.ok || body.error) throw Object.assign(new Error(body.error), {status: answer.status, login: body.login});

  document.body.classList.toggle('acting', answer.headers.has('StreamIt-Action'));
  return body;
}

async function ask(what, args = {}, signal = null) {
  signal?.throwIfAborted();
  const request = new AbortController(), abort = () => request.abort(), timer = setTimeout(abort, 8000);
  signal?.addEventListener('abort', abort);
  try {
    const answer = await fetchAsUser(`console/${what}?${query(args)}`, {signal: request.signal})
      .catch(() => { throw Object.assign(new Error('the server of this page does not answer'), {status: 503, unanswered: true}); });
    return await bodyOf(answer);
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener('abort', abort);
  }
}

// The answers of all nodes that run. It fails only if none answers. If some do not, the first answer is marked as incomplete.
async function askAll(what, args) {
  const ids = state.cluster?.nodes.filter(node => node.state !== 'fenced').map(node => node.id) ?? [];
  const results = await Promise.allSettled((ids.length ? ids : ['']).map(node => ask(what, {...args, node})));
  const answers = results.filter(result => result.value).map(result => result.value);
  if (!answers.length) throw results[0].reason;

  const failed = results.findIndex(result => result.reason);
  if (failed >= 0) answers[0].incomplete ??= `node ${ids[failed]}: ${results[failed].reason.message}`;
  return answers;
}

const sleep = ms => new Promise(resolve => setTimeout(resolve, ms));
const sum = (list, of) => list.reduce((total, item) => total + of(item), 0);

// ---- numbers as text ----

function scaled(value, base, units) {
  let i = 0;
  while (value >= base && i < units.length - 1) { value /= base; i++; }
  return `${value < 10 && i > 0 ? value.toFixed(1) : Math.round(value)}${units[i]}`;
}
const bytes = value => scaled(value, 1000, [' B', ' kB', ' MB', ' GB', ' TB', ' PB']);
const rate = value => value == null ? '' : `${bytes(value)}/s`;
const count = value => value.toLocaleString('en');
const decimal = value => value > 0 && value < 10 ? value.toFixed(1) : count(Math.round(value));
const time = us => us == null ? '' : scaled(us, 1000, [' µs', ' ms', ' s']);
const capital = text => text.replace(/^[a-z](?![a-z]*[\d_.-]\w)/, letter => letter.toUpperCase()); // not a name such as retention.ms
const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
function duration(s) {
  return s < 60 ? `${Math.round(s)} s` : s < 3600 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h`
    : `${Math.round(s / 86400)} days`;
}

const UNLIMITED = '9223372036854775807';
const UNITS = {ms: [[864e5, 'days'], [36e5, 'h'], [6e4, 'min'], [1e3, 's'], [1, 'ms']],
  bytes: [[2 ** 40, 'TiB'], [1e12, 'TB'], [2 ** 30, 'GiB'], [1e9, 'GB'], [2 ** 20, 'MiB'], [1e6, 'MB'], [1024, 'KiB'], [1e3, 'kB'], [1, 'bytes']]};

// The value of a setting in the largest unit that keeps it exact, such as "7 days". A form can read it again.
function amount(value, unit) {
  if (unit && (value === '-1' || value === UNLIMITED)) return 'no limit';
  if (!unit || !/^[1-9]\d*$/.test(value)) return value;

  const [factor, word] = UNITS[unit].find(([size]) => BigInt(value) % BigInt(size) === 0n);
  return `${BigInt(value) / BigInt(factor)} ${word}`.replace(/^(1 (day|byte))s$/, '$1');
}

// ---- times ----

// A browser may forbid the storage.
function storedZone(value) {
  try {
    if (value) localStorage.zone = value;
    return localStorage.zone;
  } catch {
    return value;
  }
}

let isUtc = storedZone() === 'utc';
const zoneMinutes = ms => isUtc ? 0 : -Math.round(new Date(ms).getTimezoneOffset());

// The chosen zone at a time, such as UTC+2 or UTC-3:30. With daylight saving time, it differs between times.
function zone(ms = Date.now()) {
  const minutes = zoneMinutes(ms), size = Math.abs(minutes), rest = size % 60 ? `:${`${size % 60}`.padStart(2, '0')}` : '';
  return minutes ? `UTC${minutes < 0 ? '-' : '+'}${Math.floor(size / 60)}${rest}` : 'UTC';
}

// A time in the chosen zone, as an input has it: 2026-12-18T10:00:00.000; '' if there is none. parseTime is the reverse.
const localTime = ms => ms >= 0 && ms < 253e12 ? new Date(ms + zoneMinutes(ms) * 60000).toISOString().slice(0, -1) : '';
const parseTime = text => Date.parse(isUtc ? `${text}Z` : text);
const zoneLabel = title => `${title} (${isUtc ? 'UTC' : 'local time'})`;

const stamp = ms => localTime(ms) && `${localTime(ms).replace('T', ' ')} ${zone(ms)}`;

// Whole seconds, and the date unless it is today.
function clock(ms) {
  const [day, rest] = localTime(ms).split('T');
  return day && `${localTime(Date.now()).startsWith(day) ? '' : `${day} `}${rest.slice(0, 8)} ${zone(ms)}`;
}

// A message of a node, with its times in the chosen zone.
const inZone = text => text.replace(/\b\d{4}-\d\d-\d\dT\d\d:\d\d:\d\dZ/g, at => clock(Date.parse(at)) || at);

// ---- elements ----

// Show control characters and the marks that change the direction of text as codes, like lib/base/escape.c.
// Newlines and tabs stay. Anything but a string is unchanged.
const UNSAFE = /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
const visible = text => typeof text !== 'string' ? text
  : text.replace(UNSAFE, c => `\\u${c.charCodeAt(0).toString(16).padStart(4, '0')}`);

function element(tag, className, ...content) {
  const out = document.createElement(tag);
  if (className) out.className = className;
  out.append(...content.map(visible));
  return out;
}

const having = (out, properties) => Object.assign(out, properties);
const link = (text, args) => having(element('a', '', text), {href: `#${query(args)}`});
const button = (text, onclick) => having(element('button', '', text), {type: 'button', onclick});
const joined = (items, between) => items.flatMap(item => [between, item]).slice(1);

const heading = (kind, name, ...controls) => element('div', 'title',
  having(element('h1', '', kind && element('span', 'dim', `${kind} `), name), {tabIndex: -1}), ...controls);

const TOAST_MS = 15000;
let toastTimer;

// Show the result of an action at the bottom of the window.
function toast(className, ...content) {
  clearTimeout(toastTimer);
  $('toast').replaceChildren(element('p', className, ...content));
  toastTimer = setTimeout(() => $('toast').replaceChildren(), TOAST_MS);
}

// The modules of the dialogs that are not in actions.js.
const DIALOGS = {createTopic: 'settings', configureTopic: 'settings', deleteTopics: 'cleanup', deleteGroups: 'cleanup',
  ...Object.fromEntries(['createUser', 'setPassword', 'deleteUser', 'addRules', 'removeRule', 'checkRights', 'setQuota', 'removeQuota'].map(name => [name, 'users']))};

// A button that opens the dialog `name`. It is shown only if the node allows actions, and the user has
// one of `rights`: see session.js.
function action(label, name, args, ...rights) {
  const open = () => loadModule(DIALOGS[name] ?? 'actions').then(dialogs => dialogs[name](args), error => toast('bad', error.message));
  return needing(having(button(label, open), {className: `action ${name}`, ariaHasPopup: 'dialog'}), ...rights);
}

function shape(tag, attributes, ...content) {
  const out = document.createElementNS('http://www.w3.org/2000/svg', tag);
  for (const [name, value] of Object.entries(attributes)) out.setAttribute(name, value);
  out.append(...content);
  return out;
}

function say(out, text) {
  if (out.textContent !== visible(text)) out.textContent = visible(text);
}

// A box with a title. Its property `note` is the text beside the title.
function section(title, controls, ...content) {
  const note = element('span', 'dim');
  return having(element('section', '', element('div', 'head', element('h2', '', title), note, ...controls), ...content), {note});
}

// The search box of a page. Its text is in the address.
function finder(label, changed) {
  let typing;
  const apply = () => {
    clearTimeout(typing);
    if (!box.isConnected || box.value.trim() === (addressArgs().find ?? '')) return;
    const pages = Object.keys(addressArgs()).filter(name => name.endsWith('page'));
    remember({find: box.value.trim(), ...Object.fromEntries(pages.map(name => [name, '']))});
    changed();
  };

  const box = having(element('input'), {id: 'find', type: 'search', value: addressArgs().find ?? '', placeholder: label, ariaLabel: label,
    autocomplete: 'off', spellcheck: false, onchange: apply, oninput() {
      clearTimeout(typing);
      typing = setTimeout(apply, 200);
    }});
  return box;
}

function checkbox(id, label, onchange) {
  const box = having(element('input'), {id, type: 'checkbox', onchange});
  return [box, element('label', '', box, ` ${label}`)];
}

// An element loses the focus when it is moved or replaced. Call this before changing `parent`, and its result
// afterwards. The focus returns to the element, to a link with the same target, or to whatever is now in its place.
function holdFocus(parent) {
  const old = document.activeElement, stops = () => [...parent.querySelectorAll('a, button, summary')];
  if (!parent.contains(old)) return () => {};

  const index = stops().indexOf(old);
  return () => {
    const all = stops(), inPlace = all[index] ?? all.at(-1);
    const twin = old.href && [inPlace, ...all].find(stop => stop?.href === old.href);
    (old.isConnected ? old : twin ?? inPlace)?.focus({preventScroll: true});
  };
}

// Show one element for each key. Those that are there already stay as they are, open or closed.
function sync(parent, items, make) {
  const keys = new Set(items.map(item => item.key)), old = new Map(), refocus = holdFocus(parent);
  for (const child of [...parent.children]) {
    if (keys.has(child.key)) old.set(child.key, child);
    else child.remove();
  }
  let at = parent.firstElementChild;
  for (const item of items.filter(({key}) => keys.delete(key))) {
    const child = old.get(item.key) ?? having(make(item), {key: item.key});
    if (child === at) at = at.nextElementSibling;
    else parent.insertBefore(child, at);
  }
  refocus();
}

// A cell is a text, or {text, more, href, title, cls, sort: the value to sort by, badge: its color, line: a sparkPath,
// part: a progress from 0 to 1, buttons: the arguments of `action` for each}.
function setCell(td, cell) {
  const {text, more, cls = '', href, title = '', badge, line, part, buttons = []} = typeof cell === 'object' ? cell : {text: cell};
  td.className = cls;
  td.title = visible(title);

  if (href) td.replaceChildren(link(text, href));
  else td.replaceChildren(badge ? element('span', `badge ${badge}`, text) : visible(text));

  td.append(...buttons.map(args => action(...args)));
  if (more) td.append(element('span', 'dim', ` ${more}`));
  if (line) td.append(shape('svg', {viewBox: '0 0 60 16', 'aria-hidden': true}, shape('path', {class: 'area', d: `${line}V16H0Z`}), shape('path', {d: line})));
  if (part != null) td.append(having(element('progress'), {value: part, ariaHidden: 'true'}));
}

// Show rows [key, cells]. What has not changed stays as it is, with the focus and the selection.
function fill(body, rows, none) {
  const old = new Map(Array.from(body.rows, row => [row.key, row])), refocus = holdFocus(body);
  let at = body.firstElementChild;
  for (const [key, cells] of rows.length ? rows : [['', [{text: none, cls: 'none'}]]]) {
    const row = old.get(key) ?? document.createElement('tr');
    old.delete(key);
    row.key = key;
    cells.forEach((cell, i) => {
      const td = row.cells[i] ?? row.insertCell(), shown = JSON.stringify(cell);
      if (td.shown !== shown) {
        td.shown = shown;
        setCell(td, cell);
      }
    });
    if (rows.length === 0) row.cells[0].colSpan = 20;
    if (row === at) at = at.nextElementSibling;
    else body.insertBefore(row, at);
  }
  // The rest is outdated. It can have rows that `old` lacks: two names that are not UTF-8 may have the same key.
  while (at?.nextElementSibling) at.nextElementSibling.remove();
  at?.remove();
  refocus();
}

const collator = new Intl.Collator('en', {numeric: true});
const asCell = cell => typeof cell === 'object' ? cell : {text: cell};

// A table with the columns "Name:classes". A click on a column sorts by it. Its method show(rows, none) takes rows as
// `fill` does. With a `prefix`, the order and the page are in the address, as PREFIXsort=-size and PREFIXpage=2.
function table(id, columns, {prefix, pageRows = 50, isSortable = true} = {}) {
  const heads = columns.map(column => column.split(':')).map(([name, cls = '']) => ({name, cls, key: name.toLowerCase().replace(/\W+/g, '_')}));
  const body = having(element('tbody'), {id}), range = element('span', 'dim'), own = {};
  let rows = [], none = 'Loading …', page = 1, pages = 1;

  const get = name => (prefix == null ? own[name] : addressArgs()[prefix + name]) ?? '';
  const set = (sort, number) => {
    if (prefix == null) having(own, {sort, page: number});
    else remember({[`${prefix}sort`]: sort, [`${prefix}page`]: number > 1 ? number : ''});
    draw();
  };

  // Numbers begin with the largest, and texts with A.
  const sortBy = ({key, cls}) => {
    const [first, second] = cls.split(' ').includes('n') ? [`-${key}`, key] : [key, `-${key}`];
    set(get('sort') === first ? second : first, 1);
  };
  const titles = heads.map(head => element('th', head.cls, isSortable && head.name ? button(head.name, () => sortBy(head)) : head.name));

  const previous = button('Previous', () => set(get('sort'), page - 1)), next = button('Next', () => set(get('sort'), Math.min(pages, page + 1)));
  const pager = element('div', 'pager', range, previous, next);

  function draw() {
    const sort = get('sort'), by = heads.findIndex(({key}) => key === sort.replace(/^-/, ''));
    const [sign, direction] = sort[0] === '-' ? [-1, 'descending'] : [1, 'ascending'];
    const value = ([, cells]) => cells[by].sort ?? cells[by].text;
    const compare = (x, y) => typeof x === 'number' && typeof y === 'number' ? x - y : collator.compare(x, y);
    const sorted = by < 0 ? rows : [...rows].sort((x, y) => sign * compare(value(x), value(y)));
    titles.forEach((th, i) => { th.ariaSort = i === by ? direction : null; });

    pages = Math.ceil(rows.length / pageRows);
    page = Math.max(1, Math.min(pages, parseInt(get('page'), 10) || 1));
    const start = (page - 1) * pageRows, end = Math.min(rows.length, start + pageRows);
    fill(body, sorted.slice(start, end), none);

    // A button that is really disabled would lose the focus.
    previous.ariaDisabled = page === 1;
    next.ariaDisabled = page === pages;
    pager.hidden = pages < 2;
    say(range, `${count(start + 1)}–${count(end)} of ${count(rows.length)}`);
  }

  draw();
  return having(element('div', '', element('div', 'scroll', element('table', '', element('thead', '', element('tr', '', ...titles)), body)), pager), {
    show(newRows, text) {
      rows = newRows.map(([key, cells]) => [key, cells.map(asCell).map((cell, i) => ({...cell, cls: `${heads[i].cls} ${cell.cls ?? ''}`}))]);
      none = text;
      draw();
    }});
}

// The main table of a page, in a box with a search. `id` is the plural of what it lists. The search looks at the first
// `searched` columns. Its methods are show(rows, none, remark), and wanted() for the text of the search.
function listing(id, columns, label, {controls = [], onFind, pageRows = 25, searched = 1} = {}) {
  const list = table(id, columns, {prefix: '', pageRows}), note = element('span', 'dim');
  const wanted = () => find.value.trim();
  let last;

  function show(rows, none, remark = '') {
    const text = wanted().toLowerCase(), matches = cell => `${asCell(cell).text}`.toLowerCase().includes(text);
    const found = rows.filter(([, cells]) => cells.slice(0, searched).some(matches));

    last = [rows, none, remark];
    list.show(found, text ? 'Nothing matches this search.' : none);
    say(note, `${found.length < rows.length ? `${count(found.length)} of ` : ''}${plural(rows.length, id.slice(0, -1))}${remark && `. ${remark}`}`);
  }

  const find = finder(label, () => {
    if (last) show(...last);
    onFind?.();
  });
  return having(element('section', '', element('div', 'head search', find, note, ...controls), list), {show, wanted});
}

// The text of an empty list. Rights can hide something only on a node with users.
const noneOf = things => `There are no ${things}${session.hasAuth === false ? '' : ' that you may see'}.`;

// A cell with a number that may be unknown.
const figure = (value, format = count) => ({text: value == null ? '' : format(value), sort: value ?? -1});
const behind = s => ({...figure(s >= 0.5 ? s : null, duration), cls: s >= BEHIND_S ? 'warn' : ''});

// ---- commands ----

// A word for the shell. Characters that cannot be shown become their bytes.
function quoted(word) {
  if (/^[\w.@:/=,+-]+$/.test(word)) return word;
  const octal = text => Array.from(new TextEncoder().encode(text), byte => `\\${byte.toString(8).padStart(3, '0')}`).join('');
  return visible(word) === word && !/[\n\t\\']/.test(word) ? `'${word}'` : `$'${word.replace(/[^ -&(-[\]-~]+/g, octal)}'`;
}

// The name that a command is about. One that begins with a dash would be taken for an option.
const operand = (option, name) => `${name.startsWith('-') ? `--${option} ` : ''}${quoted(name)}`;

const isControllerOnly = id => state.nodes.get(id)?.options?.controller_only === 'true';

function address(node) {
  const host = node.host || (node.id === state.cluster.node ? location.hostname : '');
  return host && node.port ? `${host.includes(':') && host[0] !== '[' ? `[${host}]` : host}:${node.port}` : '';
}

function copy(source) {
  getSelection().selectAllChildren(source);
  document.execCommand('copy'); // navigator.clipboard needs HTTPS
}

// A `streamit` command to copy. Placeholders are in capitals.
function command(label, words, before = '') {
  const servers = (state.cluster?.nodes ?? []).filter(node => node.state !== 'fenced' && !isControllerOnly(node.id))
    .map(address).filter(Boolean).slice(0, 3).join(',');
  const code = element('pre', '', `${before}streamit ${words}${servers && servers !== 'localhost:8080' ? ` --server ${quoted(servers)}` : ''}`);
  return element('div', 'command', element('span', '', label), code, button('Copy', () => copy(code)));
}

// Marks a command that is shown only in a read-only console, because the page has a button for it.
const orButton = (...args) => having(args, {hasButton: true});

function commands(...list) {
  const rows = list.map(args => having(command(...args), args.hasButton ? {className: 'command read-only'} : {}));
  const out = having(section('Commands', [], ...rows), {className: list.every(args => args.hasButton) ? 'read-only' : ''});

  if (list.some(args => args.hasButton)) out.note.append(element('span', 'read-only', 'This console is read-only; see the option console_actions.'));
  return out;
}

// ---- charts ----

// A small line for a cell, from samples [time_s, value]. Its scale begins at 0, so that a small change looks small.
function sparkPath(samples) {
  const start = samples[0][0], span = samples.at(-1)[0] - start, most = Math.max(1, ...samples.map(([, value]) => value));
  if (!span) return '';
  return `M${samples.map(([s, value]) => `${(60 * (s - start) / span).toFixed(1)},${(15 - 13 * value / most).toFixed(1)}`).join('L')}`;
}

// One or two lines over the last 15 minutes. Under the pointer the legend shows the values of that moment.
function chart(title, names, format) {
  const [area, marks, ...lines] = ['area', 'mark', 'a', 'b'].map(cls => shape('path', {class: cls}));
  const svg = shape('svg', {'aria-hidden': true, preserveAspectRatio: 'none'}, area, marks, ...lines);
  const values = names.map(() => element('b', '', '–')), [top, since, when] = [0, 1, 2].map(() => element('span')), note = element('p', 'dim');
  const plot = element('div', 'plot', svg, top);
  let points = [], start = 0, span = 1, at = Infinity; // a point is [end_s, first value, second value]
  const legend = () => {
    const [s, ...now] = points[Math.min(at, points.length - 1)] ?? [];
    values.forEach((value, i) => say(value, now[i] == null ? '–' : format(now[i])));
    say(when, at < points.length ? clock(s * 1000) : 'now');
  };
  plot.onpointermove = plot.onpointerleave = ({type, offsetX}) => {
    const pointed = start + offsetX / plot.clientWidth * span - SAMPLE_S / 2;
    at = type === 'pointermove' ? Math.max(0, points.findIndex(([s]) => s >= pointed)) : Infinity;
    legend();
  };
  const legends = names.map((name, i) => element('span', 'ab'[i], `${name} `, values[i]));
  return having(section(title, [element('div', 'legend', ...legends)], element('figure', '', plot, element('div', 'ends', since, when), note)), {
    show(newPoints, deaths, text) {
      points = newPoints;
      span = Math.max(60, points.at(-1)[0] - points[0][0]);
      start = points.at(-1)[0] - span;

      const most = Math.max(1, ...points.flatMap(([, a, b]) => [a ?? 0, b ?? 0])), unit = 10 ** Math.floor(Math.log10(most));
      const height = unit * [1.5, 2, 3, 5, 8, 10, 15].find(step => step * unit >= 1.15 * most);
      say(top, most > 1 ? format(height) : '');
      say(since, `${duration(span)} ago`);
      say(note, text);
      svg.setAttribute('viewBox', `0 0 ${span} 100`);
      marks.setAttribute('d', deaths.map(s => `M${s - start},0V100`).join(''));

      // A missing value interrupts a line, and the area below it.
      const has = (n, i) => points[n]?.[i] != null, x = n => points[n][0] - start, y = (n, i) => (99 - 98 * points[n][i] / height).toFixed(1);
      const path = (i, step) => points.map((_, n) => has(n, i) ? step(n) : '').join('');
      lines.forEach((line, k) => line.setAttribute('d', path(k + 1, n => `${has(n - 1, k + 1) ? 'L' : 'M'}${x(n)},${y(n, k + 1)}h0`)));
      area.setAttribute('d', path(1, n => `${has(n - 1, 1) ? '' : `M${x(n)},100`}L${x(n)},${y(n, 1)}${has(n + 1, 1) ? '' : 'V100Z'}`));
      legend();
    }});
}

// Bucket i of a histogram counts microseconds from 2^(i-1) to below 2^i.
function quantile(buckets, q) {
  const total = buckets.reduce((sum, n) => sum + n, 0);
  let left = q * total;
  for (let i = 0; total > 0 && i < buckets.length; i++) {
    if (left <= buckets[i]) {
      const low = i ? 2 ** (i - 1) : 0;
      return low + (2 ** i - low) * left / buckets[i];
    }
    left -= buckets[i];
  }
  return null;
}

// The charts of some nodes together. Its method show(ids) draws them.
function charts() {
  const throughput = chart('Throughput', ['in', 'out'], rate), latency = chart('Produce latency', ['p50', 'p99'], time);
  return having(element('div', 'pair', throughput, latency), {
    show(ids) {
      const nodes = ids.map(id => state.nodes.get(id)).filter(node => node?.samples.size), ends = node => [...node.samples.keys()];
      // The newest sample of some nodes may not have arrived yet.
      const live = nodes.filter(node => node.since && !node.error && !node.down);
      const end = live.length ? Math.min(...live.map(node => ends(node).at(-1))) : Math.floor(Date.now() / 1000 / SAMPLE_S) * SAMPLE_S;
      const length = Math.min(SAMPLES, Math.max(12, ...nodes.map(node => (end - ends(node)[0]) / SAMPLE_S + 1)));
      const slots = Array.from({length}, (_, i) => end - (length - 1 - i) * SAMPLE_S)
        .map(s => [s, nodes.map(node => node.samples.get(s)).filter(Boolean)]);
      const deaths = state.lines.filter(({line, ms}) => line.event === 'node_fenced' && ids.includes(line.node_id) && ms / 1000 > slots[0][0]);
      // A node keeps its samples in memory, so they end with its process.
      const lost = [...new Set(deaths.filter(({line, ms}) => !(state.nodes.get(line.node_id)?.samples.keys().next().value < ms / 1000)).map(({line}) => line.node_id))];
      const note = deaths.length ? `A node went down at the dashed line.${lost.length ? ` The earlier load of node ${lost.join(', ')} is missing.` : ''}` : '';
      const marks = deaths.map(({ms}) => Math.min(end, ms / 1000));
      throughput.show(slots.map(([s, all]) => [s, ...['in', 'out'].map(way => all.length ? sum(all, one => one[way]) : null)]), marks, note);
      latency.show(slots.map(([s, all]) => {
        const buckets = Array.from({length: 32}, (_, i) => sum(all, one => one.latency[i] ?? 0));
        return [s, quantile(buckets, 0.5), quantile(buckets, 0.99)];
      }), marks, note);
    }});
}
