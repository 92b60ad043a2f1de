'use strict';
// The web console: asks the node for data every two seconds and shows it. Nothing here writes.
//
// Names, keys and values come from clients. They reach the page through textContent and through
// URLSearchParams only, never as HTML.

const TICK_MS = 2000, SLOW = 3 /* ticks between lists */, POINTS = 150 /* of a chart */, FIRST_ROWS = 100, EVENTS = 40;
const $ = id => document.getElementById(id);

const state = {
  cluster: null,      // the last answer about the cluster
  nodes: new Map(),   // id -> {answer, rate, error, after: number of the last event}
  events: new Map(),  // key -> {node, number, line}
  limit: FIRST_ROWS,  // of topics
  turn: 0,
};

// ---- data ----

async function ask(what, args = {}) {
  const answer = await fetch(`console/${what}?${new URLSearchParams(args)}`, {signal: AbortSignal.timeout(8000)})
    .catch(() => { throw new Error('this node does not answer'); });
  const body = await answer.json().catch(() => ({error: `the answer is not from StreamIt (HTTP ${answer.status})`}));
  if (body.login || answer.status === 403) $('login').hidden = false;
  if (!answer.ok || body.error) throw new Error(body.error);
  return body;
}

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
const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;
function duration(s) {
  return s < 60 ? `${Math.round(s)} s` : s < 3600 ? `${Math.round(s / 60)} min` : s < 172800 ? `${Math.round(s / 3600)} h`
    : `${Math.round(s / 86400)} days`;
}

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

function link(text, args) {
  const out = element('a', '', text);
  out.href = `#${new URLSearchParams(args)}`;
  return out;
}

// A cell is a text, or {text, more, cls, href, title}.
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

// ---- charts ----

// Two lines over the last minutes. Under the pointer the legend shows the values of that moment.
class Chart {
  constructor(figure, names, format) {
    this.format = format;
    this.series = names.map(() => []);
    this.at = Infinity; // the point that the legend shows: the last one there is
    this.top = element('span');
    this.since = element('span');
    this.when = element('span');
    this.values = names.map(() => element('b', '', '–'));
    this.svg = document.createElementNS('http://www.w3.org/2000/svg', 'svg');
    this.svg.setAttribute('preserveAspectRatio', 'none');
    this.svg.setAttribute('aria-hidden', 'true');
    this.lines = names.map((_, i) => {
      const line = document.createElementNS(this.svg.namespaceURI, 'polyline');
      line.setAttribute('class', 'ab'[i]);
      return this.svg.appendChild(line);
    });
    const plot = element('div', 'plot', this.svg, this.top);
    figure.append(element('div', 'legend', ...names.map((name, i) => element('span', 'ab'[i], `${name} `, this.values[i]))),
      plot, element('div', 'ends', this.since, this.when));
    plot.addEventListener('pointermove', ({offsetX}) => {
      this.at = Math.round(offsetX / plot.clientWidth * (this.width - 1));
      this.showValues();
    });
    plot.addEventListener('pointerleave', () => {
      this.at = Infinity;
      this.showValues();
    });
  }

  // Points from the left edge to now, with or without a value.
  get width() { return Math.max(30, this.series[0].length); }

  showValues() {
    const last = this.width - 1, at = Math.min(this.at, last), ago = (last - at) * TICK_MS / 1000;
    this.series.forEach((series, i) => {
      const value = series[at - this.width + series.length];
      this.values[i].textContent = value == null ? '–' : this.format(value);
    });
    this.when.textContent = ago ? `${duration(ago)} ago` : 'now';
  }

  add(...values) {
    this.series.forEach((series, i) => {
      series.push(values[i]);
      if (series.length > POINTS) series.shift();
    });
    const most = Math.max(1, ...this.series.flat().map(value => value ?? 0)), unit = 10 ** Math.floor(Math.log10(most));
    const top = unit * [1, 2, 5, 10].find(step => step * unit >= most);
    this.top.textContent = this.format(top);
    this.since.textContent = `${duration(this.width * TICK_MS / 1000)} ago`;
    this.svg.setAttribute('viewBox', `0 0 ${this.width - 1} 100`);
    this.lines.forEach((line, i) => {
      const series = this.series[i], from = this.width - series.length;
      line.setAttribute('points', series.flatMap((value, x) => value == null ? [] :
        [`${from + x},${(99 - 97 * value / top).toFixed(1)}`]).join(' '));
    });
    this.showValues();
  }
}

const throughput = new Chart($('rate'), ['in', 'out'], rate);
const latency = new Chart($('latency'), ['p50', 'p99'], time);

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

// ---- nodes ----

// What has happened between two answers of a node; null without two of the same process.
function difference(before, after) {
  if (!before || after.started_us !== before.started_us) return null;
  const s = (after.now_us - before.now_us) / 1e6;
  const per = name => Math.max(0, (after.metrics[name] ?? 0) - (before.metrics[name] ?? 0)) / s;
  const now = after.metrics.streamit_produce_seconds ?? [], then = before.metrics.streamit_produce_seconds ?? [];
  return {in: per('streamit_produce_bytes_total'), out: per('streamit_fetch_bytes_total'),
          latency: now.map((n, i) => Math.max(0, n - (then[i] ?? 0)))};
}

async function pollNode(id) {
  const node = state.nodes.get(id) ?? {after: 0};
  state.nodes.set(id, node);
  try {
    const answer = await ask('node', {node: id, after: node.after});
    node.rate = difference(node.answer, answer);
    if (node.answer && answer.started_us !== node.answer.started_us) node.after = 0; // another process counts from 1
    else if (answer.events.length) node.after = answer.events.at(-1)[0];
    node.answer = answer;
    node.error = null;
    for (const [number, line] of answer.events) state.events.set(`${answer.id} ${number} ${line.time}`, {node: answer.id, number, line});
  } catch (error) {
    node.error = error.message;
    node.rate = null;
  }
}

// A node that is down has no rates. Its last answer tells whether it comes back as another process.
function forget(id) {
  const node = state.nodes.get(id);
  if (node) node.rate = node.error = null;
}

// The fullest disk: [free, total].
function disk(metrics) {
  return Object.keys(metrics).filter(name => name.startsWith('streamit_disk_total_bytes'))
    .map(name => [metrics[name.replace('total', 'free')], metrics[name]]).filter(([free, total]) => total > 0 && free != null)
    .sort((x, y) => x[0] / x[1] - y[0] / y[1])[0];
}

const NODE_STATES = {up: ['up', 'good'], fenced: ['down', 'bad'], draining: ['draining', 'warn']};

function nodeRow(info) {
  const {answer, rate: now, error} = state.nodes.get(info.id) ?? {}, cluster = state.cluster;
  const [word, cls] = error && info.state !== 'fenced' ? ['no answer', 'bad'] : NODE_STATES[info.state] ?? [info.state, 'warn'];
  const live = answer && !error && info.state !== 'fenced', [free, total] = live && disk(answer.metrics) || [];
  return [info.id, [
    {text: info.id, more: info.id === cluster.controller ? 'controller' : '', cls: 'nowrap'},
    {text: word, cls: `nowrap ${cls}`, title: error ?? ''},
    {text: info.host ? `${info.host}:${info.port}` : info.id === cluster.node ? 'this node' : '', cls: 'wide'},
    {text: count(info.leads), cls: 'n'}, {text: count(info.replicas), cls: 'n wide'},
    {text: rate(now?.in), cls: 'n'}, {text: rate(now?.out), cls: 'n'},
    {text: now ? time(quantile(now.latency, 0.99)) : '', cls: 'n wide'},
    {text: total ? `${Math.floor(100 * free / total)}%` : '', more: total && bytes(free), cls: `n${total && free / total < 0.1 ? ' bad' : ''}`},
    {text: live ? duration((answer.now_us - answer.started_us) / 1e6) : '', cls: 'n wide'},
    {text: info.version, cls: 'wide'}]];
}

function showProblems(failure) {
  const cluster = state.cluster, list = [];
  const add = (n, text) => { if (n > 0) list.push(text); };
  const describe = (id, node) => list.push(...(node?.answer?.conditions ?? []).map(([, , , detail]) => `Node ${id}: ${detail}`));
  if (failure) {
    list.push(`No data: ${failure}`);
    describe(state.nodes.get('')?.answer?.id, state.nodes.get(''));
  } else {
    add(cluster.controller < 0, 'The cluster has no controller. Leaders cannot change until a majority of the voters is up.');
    for (const info of cluster.nodes) {
      const node = state.nodes.get(info.id);
      if (info.state === 'fenced') list.push(`Node ${info.id} is down.`);
      else if (node?.error) list.push(`Node ${info.id} does not answer: ${node.error}`);
      else describe(info.id, node);
    }
    add(cluster.leaderless, `${plural(cluster.leaderless, 'partition')} without a leader: records can be neither written nor read.`);
    add(cluster.below_min_insync, `${plural(cluster.below_min_insync, 'partition')} with too few replicas in sync for acks=quorum.`);
    add(cluster.under_replicated, `${plural(cluster.under_replicated, 'partition')} with a replica that is not in sync.`);
  }
  const shown = list.join('\n');
  if ($('problems').shown !== shown) {
    $('problems').shown = shown;
    $('problems').replaceChildren(...list.map(text => element('li', '', text)));
  }
  const word = list.length ? plural(list.length, 'problem') : 'healthy';
  if ($('state').textContent !== word) $('state').textContent = word;
  $('state').className = list.length ? 'bad' : 'good';
  document.body.className = failure && cluster ? 'old' : '';
  document.title = list.length ? `(${list.length}) StreamIt` : 'StreamIt';
}

function showEvents() {
  const only = $('warnings').checked, levels = {warn: 'warn', error: 'bad'};
  const newest = [...state.events].sort(([, x], [, y]) => x.line.time < y.line.time ? 1 : x.line.time > y.line.time ? -1 : y.number - x.number);
  state.events = new Map(newest.slice(0, 10 * EVENTS));
  const shown = newest.filter(([, {line}]) => line.event !== 'metrics' && (!only || levels[line.level])).slice(0, EVENTS);
  fill($('events'), shown.map(([key, {node, line: {time: at, level, component, event, message, ...fields}}]) => [key, [
    {text: new Date(at).toLocaleTimeString([], {hour12: false}), cls: 'nowrap', title: at}, node,
    {text: level, cls: `nowrap wide ${levels[level] ?? 'dim'}`},
    {text: message, more: Object.entries(fields).map(([name, value]) => `${name}=${typeof value === 'string' ? value : JSON.stringify(value)}`).join(' '),
     cls: levels[level] ?? '', title: `${component}: ${event}`}]]), 'No events.');
}

async function pollCluster() {
  let cluster;
  try {
    cluster = state.cluster = await ask('cluster');
    state.nodes.delete('');
  } catch (error) { // this node may know why
    await pollNode('');
    showEvents();
    throw error;
  }
  await Promise.all(cluster.nodes.map(node => node.state === 'fenced' ? forget(node.id) : pollNode(node.id)));
  $('cluster').textContent = cluster.id ? `cluster ${cluster.id.slice(0, 8)}` : '';
  fill($('nodes'), cluster.nodes.map(nodeRow), 'No nodes.');
  const rates = cluster.nodes.map(node => state.nodes.get(node.id)?.rate).filter(Boolean);
  const sum = rates.reduce((all, one) => all.map((n, i) => n + (one.latency[i] ?? 0)), Array(28).fill(0));
  throughput.add(...['in', 'out'].map(way => rates.length ? rates.reduce((all, one) => all + one[way], 0) : null));
  latency.add(quantile(sum, 0.5), quantile(sum, 0.99));
  showEvents();
}

// ---- topics and groups ----

async function pollTopics() {
  const {count: all, found, topics} = await ask('topics', {find: $('find').value.trim(), limit: state.limit});
  fill($('topics'), topics.map(([name, partitions, replication, leaderless, behind]) => [name, [
    {text: name, href: {topic: name}}, {text: count(partitions), cls: 'n'}, {text: replication, cls: 'n wide'},
    leaderless ? {text: `${leaderless} without a leader`, cls: 'bad'} : behind ? {text: `${behind} not in sync`, cls: 'warn'}
      : {text: 'ok', cls: 'good'}]]), all ? 'No topic has this in its name.' : 'There are no topics that you may see.');
  $('topic-count').textContent = found < all ? `${count(found)} of ${count(all)}` : count(all);
  $('more').hidden = topics.length >= found || state.limit > FIRST_ROWS;
  $('more').textContent = `Show ${found > 1000 ? 'the first 1,000' : `all ${count(found)}`}`;
}

// The labels of a metric: group="g",topic="t".
function labels(text) {
  return Object.fromEntries(Array.from(text.matchAll(/(\w+)="((?:\\.|[^"\\])*)"/g), ([, name, value]) =>
    [name, value.replace(/\\(.)/g, '$1')]));
}

async function pollGroups() {
  const nodes = state.cluster?.nodes.filter(node => node.state !== 'fenced').map(node => node.id) ?? ['' /* the one that is asked */];
  const answers = await Promise.allSettled(nodes.map(node => ask('groups', {node})));
  const rows = [];
  for (const {value} of answers.filter(result => result.status === 'fulfilled')) {
    const lag = new Map();
    for (const [text, [records, seconds]] of Object.entries(value.lag)) {
      const {group} = labels(text), [r, s] = lag.get(group) ?? [0, 0];
      lag.set(group, [r + (records ?? 0), Math.max(s, seconds ?? 0)]);
    }
    for (const [name, word, members] of value.groups) rows.push([name, word, members, ...lag.get(name) ?? [null, null]]);
  }
  rows.sort((x, y) => (y[4] ?? -1) - (x[4] ?? -1) || (x[0] < y[0] ? -1 : 1));
  $('group-count').textContent = rows.length ? count(rows.length) : '';
  fill($('groups'), rows.slice(0, 1000).map(([name, word, members, records, seconds]) => [name, [
    {text: name, href: {group: name}}, {text: word, cls: word === 'stable' ? 'good' : word === 'empty' ? 'dim' : 'warn'},
    {text: count(members), cls: 'n'}, {text: records == null ? 'not known' : count(records), cls: records == null ? 'n dim' : 'n'},
    {text: seconds ? duration(seconds) : '', cls: seconds > 300 ? 'n bad' : 'n'}]]), 'There are no consumer groups.');
}

// ---- details: a topic, the records of a partition, a group ----

// Show blocks {title, text, head, rows, none}. Tables that are there already are only brought up to date.
function showBlocks(name, blocks) {
  const body = $('detail-body'), shape = JSON.stringify([name, blocks.map(block => [block.title, block.text, block.head])]);
  $('detail-name').textContent = visible(name);
  if (body.shape !== shape) {
    body.shape = shape;
    body.replaceChildren(...blocks.flatMap(({title, text, head, links}) => [
      ...title ? [element('h3', '', title)] : [], ...text ? [element('p', 'dim', text)] : [],
      ...links ? [element('p', '', ...links.flatMap(([word, args]) => [link(word, args), '  ·  ']).slice(0, -1))] : [],
      ...head ? [element('div', 'scroll', element('table', '',
        element('thead', '', element('tr', '', ...head.map(([word, cls]) => element('th', cls, word)))), element('tbody')))] : []]));
  }
  const bodies = body.querySelectorAll('tbody');
  blocks.filter(block => block.head).forEach((block, i) => fill(bodies[i], block.rows, block.none));
}

async function showTopic(name) {
  const topic = await ask('topic', {name});
  // The leader of a partition knows its offsets.
  const leaders = [...new Set(topic.partitions.map(p => p.leader))].filter(id => id >= 0 && id !== state.cluster?.node);
  const others = new Map((await Promise.allSettled(leaders.map(async id => [id, await ask('topic', {name, node: id})])))
    .filter(result => result.status === 'fulfilled').map(result => result.value));
  return [`Topic ${name}`, [
    {text: [plural(topic.count, 'partition'), `replication ${topic.replication}`, ...topic.settings.map(([key, value]) => `${key}=${value}`)].join(', ')},
    {head: [['Partition'], ['Leader'], ['In sync'], ['Not in sync'], ['Records', 'n'], ['Offsets', 'n wide'], ['Size', 'n wide']], none: 'No partitions.',
     rows: topic.partitions.map(own => {
       const p = others.get(own.leader)?.partitions.find(other => other.id === own.id) ?? own;
       const missing = own.replicas.filter(id => !own.isr.includes(id)), known = p.end >= 0 && p.start >= 0;
       return [own.id, [{text: own.id, href: {topic: name, partition: own.id}},
         own.leader < 0 ? {text: 'none', cls: 'bad'} : own.leader, own.isr.sort((x, y) => x - y).join(', '), {text: missing.join(', '), cls: 'warn'},
         {text: known ? count(p.end - p.start) : '', cls: 'n'}, {text: known ? `${p.start} – ${p.end}` : '', cls: 'n wide'},
         {text: p.bytes ? bytes(p.bytes) : '', cls: 'n wide'}]];
     })},
    ...topic.count > topic.partitions.length ? [{text: `The first ${topic.partitions.length} partitions are shown.`}] : []]];
}

// Bytes of a record: [length, text], or [length, null, hex digits], or null.
function dataCell(data) {
  if (data === null) return {text: 'null', cls: 'data dim'};
  const [length, text, hex] = data, shown = text ?? hex.replace(/../g, '$& ');
  const all = text === null ? hex.length / 2 >= length : new TextEncoder().encode(text).length >= length;
  return {text: all ? shown : `${shown} … (${bytes(length)})`, cls: text === null ? 'data dim' : 'data'};
}

async function showRecords({topic, partition, before}) {
  const answer = await ask('records', {topic, partition, ...before && {before}});
  const links = [['All partitions', {topic}]];
  if (before) links.push(['Newest', {topic, partition}]);
  if (answer.from > answer.start) links.push(['Older', {topic, partition, before: answer.from}]);
  return [`Topic ${topic}, partition ${partition}`, [
    {links, text: `Offsets ${answer.start} to ${answer.end}`, head: [['Offset', 'n'], ['Time'], ['Key'], ['Value'], ['Headers', 'wide']],
     none: 'No records.', rows: answer.records.reverse().map(([offset, at, key, value, headers]) => [offset, [
       {text: offset, cls: 'n'}, {text: new Date(at).toLocaleString(), cls: 'nowrap'}, dataCell(key), dataCell(value),
       {text: headers.map(([name, data]) => `${dataCell(name).text}: ${dataCell(data).text}`).join('\n'), cls: 'data wide'}]])}]];
}

async function showGroup({group}) {
  const answer = await ask('group', {name: group});
  return [`Group ${group}`, [
    {text: `${answer.state}, ${plural(answer.members.length, 'member')}`, head: [['Topic'], ['Partition', 'n'], ['Committed', 'n'], ['Lag', 'n'], ['Behind', 'n'], ['Member', 'wide']],
     none: 'No partitions.', rows: answer.partitions.map(([topic, partition, offset, end, ms, member, start]) => [`${topic} ${partition}`, [
       {text: topic, href: {topic}}, {text: partition, cls: 'n'}, {text: offset < 0 ? 'nothing' : offset, cls: 'n'},
       {text: offset < 0 || end < 0 ? '' : count(Math.max(0, end - Math.max(offset, start))), cls: 'n'},
       {text: ms > 0 ? duration(ms / 1000) : '', cls: ms > 300000 ? 'n bad' : 'n'}, {text: member, cls: member ? 'wide' : 'wide dim'}]])},
    {title: 'Members', head: [['Id'], ['Client'], ['Address']], none: 'No members.', rows: answer.members.map(member => [member[0], member])}]];
}

// The part of the address behind # says what is shown, so that links, history and bookmarks work.
async function route() {
  const hash = location.hash, args = Object.fromEntries(new URLSearchParams(hash.slice(1))), dialog = $('detail');
  if (!args.topic && !args.group) {
    if (dialog.open) dialog.close();
    return;
  }
  let shown;
  try {
    shown = await (args.group ? showGroup(args) : args.partition ? showRecords(args) : showTopic(args.topic));
  } catch (error) {
    shown = [args.group ? `Group ${args.group}` : `Topic ${args.topic}`, [{text: error.message}]];
  }
  if (location.hash !== hash) return; // it has taken too long
  showBlocks(...shown);
  if (!dialog.open) dialog.showModal();
}

// ---- the clock ----

async function tick() {
  const slow = state.turn++ % SLOW === 0;
  const results = await Promise.allSettled([pollCluster(), slow && pollTopics()]);
  if (slow) results.push(...await Promise.allSettled([pollGroups(), $('detail').open && !location.hash.includes('partition=') && route()]));
  showProblems(results.find(result => result.status === 'rejected')?.reason.message);
}

let wake, typing;

// A page that nobody sees asks nothing.
async function run() {
  for (;;) {
    const began = performance.now();
    if (!document.hidden || !state.cluster) await tick();
    await new Promise(resolve => {
      wake = resolve;
      setTimeout(resolve, Math.max(TICK_MS / 4, TICK_MS - (performance.now() - began)));
    });
  }
}

document.addEventListener('visibilitychange', () => wake?.());
$('find').addEventListener('input', () => {
  clearTimeout(typing);
  typing = setTimeout(() => pollTopics().catch(() => {}), 200);
});
$('more').addEventListener('click', () => {
  state.limit = 1000;
  pollTopics().catch(() => {});
});
$('warnings').addEventListener('change', showEvents);
$('close').addEventListener('click', () => $('detail').close());
$('detail').addEventListener('close', () => { if (location.hash) history.pushState(null, '', location.pathname); });
addEventListener('hashchange', route);
run();
route();
