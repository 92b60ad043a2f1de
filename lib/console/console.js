'use strict';
// The web console: requests, and the parts that pages are made of. Nothing here writes.
// The scripts are loaded in this order: console.js, cluster.js, records.js, pages.js.
//
// Names, keys and values come from clients. They reach the page through textContent and through
// URLSearchParams only, never as HTML.

const TICK_MS = 2000, SLOW = 3 /* ticks between lists */, SAMPLE_S = 5, SAMPLES = 180, FIRST_ROWS = 100, ROWS_MAX = 1000;
const $ = id => document.getElementById(id);

const state = {
  cluster: null,      // the last answer about the cluster
  denied: false,      // the user may not describe the cluster
  nodes: new Map(),   // id -> {answer, error, options, samples: end_s -> sample, after, since: numbers of the last event and sample}
  lines: [],          // of the logs, oldest first: {key, node, starting, ms, line}
  sick: [],           // the first topics with a problem
  page: null,         // see pages.js
  failure: undefined, // why the last request about the cluster has failed
  turn: 0,
};

// ---- data ----

// Arguments without a value are left out.
const query = args => new URLSearchParams(Object.entries(args).filter(([, value]) => value != null && value !== ''));

async function ask(what, args = {}, signal = null) {
  signal?.throwIfAborted();
  const request = new AbortController(), abort = () => request.abort(), timer = setTimeout(abort, 8000);
  signal?.addEventListener('abort', abort);
  try {
    const answer = await fetch(`console/${what}?${query(args)}`, {signal: request.signal})
      .catch(() => { throw Object.assign(new Error('the server of this page does not answer'), {status: 503, unanswered: true}); });
    const body = await answer.json().catch(() => ({error: `the answer is not from StreamIt (HTTP ${answer.status})`}));
    if (body.login || answer.status === 403) $('login').hidden = false;
    if (!answer.ok || body.error) throw Object.assign(new Error(body.error), {status: answer.status});
    return body;
  } finally {
    clearTimeout(timer);
    signal?.removeEventListener('abort', abort);
  }
}

// The answers of all nodes that run. It fails only if none answers.
async function askAll(what, args) {
  const ids = state.cluster?.nodes.filter(node => node.state !== 'fenced').map(node => node.id) ?? [];
  const results = await Promise.allSettled((ids.length ? ids : ['']).map(node => ask(what, {...args, node})));
  const answers = results.filter(result => result.value).map(result => result.value);
  if (!answers.length) throw results[0].reason;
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
const time = us => us == null ? '' : scaled(us, 1000, [' µs', ' ms', ' s']);
const capital = text => text.charAt(0).toUpperCase() + text.slice(1);
const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
function duration(s) {
  return s < 60 ? `${Math.round(s)} s` : s < 3600 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h`
    : `${Math.round(s / 86400)} days`;
}

// A local time as 2026-12-18T10:00:00.000; '' if there is none.
function localTime(ms) {
  return ms >= 0 && ms < 253e12 ? new Date(ms - new Date(ms).getTimezoneOffset() * 60000).toISOString().slice(0, -1) : '';
}
const stamp = ms => localTime(ms).replace('T', ' ');
const clock = ms => stamp(ms).slice(Date.now() - ms < 864e5 ? 11 : 0, 19);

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

function say(out, text) {
  if (out.textContent !== visible(text)) out.textContent = visible(text);
}

// A box with a title. Its property `note` is the text beside the title.
function section(title, controls, ...content) {
  const note = element('span', 'dim');
  return having(element('section', '', element('div', 'head', element('h2', '', title), note, ...controls), ...content), {note});
}

function finder(id, label, changed) {
  let typing;
  return having(element('input'), {id, type: 'search', placeholder: label, ariaLabel: label, autocomplete: 'off', spellcheck: false,
    oninput() {
      clearTimeout(typing);
      typing = setTimeout(changed, 200);
    }});
}

function checkbox(id, label, onchange) {
  const box = having(element('input'), {id, type: 'checkbox', onchange});
  return [box, element('label', '', box, ` ${label}`)];
}

// Show one element for each key. Those that are there already stay as they are, open or closed.
function sync(parent, items, make) {
  const keys = new Set(items.map(item => item.key)), old = new Map();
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
}

// A cell is a text, or {text, more, href, title, cls, sort: the value to sort by}.
function setCell(td, cell) {
  const {text, more, cls = '', href, title = ''} = typeof cell === 'object' ? cell : {text: cell};
  td.className = cls;
  td.title = visible(title);
  td.replaceChildren(href ? link(text, href) : visible(text), ...more ? [element('span', 'dim', ` ${more}`)] : []);
}

// Show rows [key, cells]. What has not changed stays as it is, with the focus and the selection.
function fill(body, rows, none) {
  const old = new Map(Array.from(body.rows, row => [row.key, row]));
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
}

// A table with the columns "Name:classes". A click on a column sorts by it. Its method show(rows, none) takes rows as
// `fill` does.
function table(id, columns, sorting = () => {}) {
  const body = having(element('tbody'), {id}), heads = columns.map(column => column.split(':'));
  let rows = [], none = 'Loading …', by = -1, order = 1;
  const value = ([, cells]) => cells[by].sort ?? cells[by].text;
  const compare = (x, y) => order * (typeof x === 'number' && typeof y === 'number' ? x - y : `${x}`.localeCompare(y, 'en', {numeric: true}));
  const draw = () => fill(body, by < 0 ? rows : [...rows].sort((x, y) => compare(value(x), value(y))), none);
  const titles = heads.map(([name, cls = ''], i) => element('th', cls, button(name, () => {
    order = by === i ? -order : cls.split(' ').includes('n') ? -1 : 1;
    by = i;
    titles.forEach((th, k) => { th.ariaSort = k !== i ? null : order > 0 ? 'ascending' : 'descending'; });
    draw();
    sorting();
  })));
  draw();
  return having(element('div', 'scroll', element('table', '', element('thead', '', element('tr', '', ...titles)), body)), {
    show(newRows, text) {
      rows = newRows.map(([key, cells]) => [key, cells.map(cell => typeof cell === 'object' ? cell : {text: cell})
        .map((cell, i) => ({...cell, cls: `${heads[i][1] ?? ''} ${cell.cls ?? ''}`}))]);
      none = text;
      draw();
    }});
}

// A cell with a number that may be unknown.
const figure = (value, format = count) => ({text: value == null ? '' : format(value), sort: value ?? -1});
const behind = s => ({...figure(s >= 0.5 ? s : null, duration), cls: s > 300 ? 'bad' : ''});

// ---- commands ----

// A word for the shell. Characters that cannot be shown become their bytes.
function quoted(word) {
  if (/^[\w.@:/=,+-]+$/.test(word)) return word;
  const octal = text => Array.from(new TextEncoder().encode(text), byte => `\\${byte.toString(8).padStart(3, '0')}`).join('');
  return visible(word) === word && !/[\n\t\\']/.test(word) ? `'${word}'` : `$'${word.replace(/[^ -&(-[\]-~]+/g, octal)}'`;
}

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

function commands(...list) {
  const out = section('Commands', [], ...list.map(args => command(...args)));
  say(out.note, 'The console changes nothing. Run these in a terminal.');
  return out;
}

// ---- charts ----

// Two lines over the last 15 minutes. Under the pointer the legend shows the values of that moment.
function chart(title, names, format) {
  const draw = (tag, cls) => {
    const out = document.createElementNS('http://www.w3.org/2000/svg', tag);
    out.setAttribute('class', cls);
    return out;
  };
  const svg = having(draw('svg', ''), {ariaHidden: 'true'}), [marks, ...lines] = ['mark', 'a', 'b'].map(cls => svg.appendChild(draw('path', cls)));
  const values = names.map(() => element('b', '', '–')), [top, since, when] = [0, 1, 2].map(() => element('span')), note = element('p', 'dim');
  const plot = element('div', 'plot', svg, top);
  let points = [], at = Infinity; // a point is [end_s, first value, second value]
  const legend = () => {
    const [s, ...now] = points[Math.min(at, points.length - 1)] ?? [];
    values.forEach((value, i) => say(value, now[i] == null ? '–' : format(now[i])));
    say(when, at < points.length ? clock(s * 1000) : 'now');
  };
  svg.setAttribute('preserveAspectRatio', 'none');
  plot.onpointermove = plot.onpointerleave = ({type, offsetX}) => {
    at = type === 'pointermove' ? Math.max(0, Math.round(offsetX / plot.clientWidth * (points.length - 1))) : Infinity;
    legend();
  };
  const legends = names.map((name, i) => element('span', 'ab'[i], `${name} `, values[i]));
  return having(section(title, [element('div', 'legend', ...legends)], element('figure', '', plot, element('div', 'ends', since, when), note)), {
    show(newPoints, deaths, text) {
      points = newPoints;
      const most = Math.max(1, ...points.flatMap(([, a, b]) => [a ?? 0, b ?? 0])), unit = 10 ** Math.floor(Math.log10(most));
      const height = unit * [1.5, 2, 3, 5, 8, 10, 15].find(step => step * unit >= 1.15 * most);
      say(top, most > 1 ? format(height) : '');
      say(since, `${duration(points.length * SAMPLE_S)} ago`);
      say(note, text);
      svg.setAttribute('viewBox', `0 0 ${points.length - 1} 100`);
      marks.setAttribute('d', deaths.map(s => `M${(s - points[0][0]) / SAMPLE_S},0V100`).join(''));
      lines.forEach((line, i) => line.setAttribute('d', points.map((point, x) => point[i + 1] == null ? ''
        : `${points[x - 1]?.[i + 1] == null ? 'M' : 'L'}${x},${(99 - 98 * point[i + 1] / height).toFixed(1)}h0`).join('')));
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
      const note = deaths.length ? `A dashed line shows when a node went down.${lost.length ? ` Before it, the share of node ${lost.join(', ')} is missing.` : ''}` : '';
      const marks = deaths.map(({ms}) => Math.min(end, ms / 1000));
      throughput.show(slots.map(([s, all]) => [s, ...['in', 'out'].map(way => all.length ? sum(all, one => one[way]) : null)]), marks, note);
      latency.show(slots.map(([s, all]) => {
        const buckets = Array.from({length: 32}, (_, i) => sum(all, one => one.latency[i] ?? 0));
        return [s, quantile(buckets, 0.5), quantile(buckets, 0.99)];
      }), marks, note);
    }});
}
