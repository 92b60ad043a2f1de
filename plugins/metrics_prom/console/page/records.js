'use strict';
// The records of a topic: the search, its form, and the list.

// ---- searching records ----

const PAGE = 50 /* records */, REQUESTS = 4 /* at a time */, SEARCH_MS = 60000 /* then it pauses */;

// How often a failed request is repeated, twice a second. A quota may refuse requests for ten seconds, and then ends.
const retriesOf = ({status, message}) => status !== 503 ? 0 : /over (its|the) quota/.test(message) ? 60 : 5;
const EXPORT_MAX = 100e6; // characters

// A search in ranges {id, low, high} of partitions. A range with a `time` begins at its first record from then on.
// Timestamps can be out of order, so `since` and `until` only select records, and do not end a range.
class Search {
  constructor({topic, keys, filter, key, text, since, until}, closed, ranges, backward) {
    const limit = Math.min(PAGE, Math.max(5, Math.ceil(2 * PAGE / ranges.length))), window = filter || key || text || until != null ? 4 * PAGE : limit;
    having(this, {args: {topic, keys, filter, key, text, since, until}, closed, backward, limit, skipped: 0, conditions: new Map()});
    this.cursors = ranges.map(range => ({...range, end: range.high, size: range.high - range.low, window, found: [], used: 0, steps: 0, failures: 0}));
  }

  get total() { return sum(this.cursors, c => c.size); }
  get read() { return sum(this.cursors, c => c.size - (c.high - c.low) + (c.pass ? c.pass.at - c.pass.from : 0)); }
  get complete() { return this.cursors.every(c => c.used === c.found.length && (c.error || c.low >= c.high)); }

  // The first records found so far, by time. Those of a partition keep their order.
  merge(want) {
    const out = [], cursors = this.cursors.filter(c => c.found.length), sign = this.backward ? -1 : 1;
    cursors.forEach(c => { c.used = 0; });
    while (out.length < want) {
      let best;
      for (const c of cursors) if (c.used < c.found.length && (!best || sign * (c.found[c.used][1] - best.found[best.used][1]) < 0)) best = c;
      if (!best) break;
      const row = best.found[best.used++];
      out.push({key: `${best.id} ${row[0]}`, partition: best.id, row});
    }
    return out;
  }

  // Why conditions of the filter could not match any record so far.
  get warnings() { return [...new Set(this.conditions.values())].filter(Boolean); }

  // Each row gets `decoded`, or the promise of it. Without a filter, the bytes are shown first, and need no decoder.
  async request(args, signal) {
    if (args.filter || args.lines) return (await loadModule('decoded')).askDecoded('records', args, signal);

    const answer = await ask('records', args, signal), {records} = answer;
    if (records.length && (answer.has_schemas || args.keys === 'int')) {
      const loading = loadModule('decoded').then(({decodeRows}) => decodeRows(args, records, this.closed));
      records.forEach(row => { row.decoded = loading.then(found => found.get(row[0]), () => null); });
    }
    return answer;
  }

  // A node reads only forward. So a backward search makes passes over successively earlier windows.
  async step(c, signal) {
    const start = Math.max(c.low, c.high - c.window), pass = this.backward && (c.pass ??= {from: start, at: start, found: [], steps: 0});
    const from = pass ? pass.at : c.low;
    const answer = await this.request({...this.args, partition: c.id, from, to: c.high, time: c.time, limit: this.limit, last: +this.backward}, signal);
    c.stable ??= answer.end; // it is before `high` while a transaction is open
    const over = answer.next >= Math.min(c.high, answer.end);
    if (!over && !(answer.next > from)) throw new Error('the leader returns no records');
    this.skipped += answer.skipped;
    if (answer.problem) this.problem ??= `partition ${c.id}, offset ${answer.problem[0]}. ${capital(answer.problem[1])}.`;
    for (const [index, warning] of Object.entries(answer.conditions ?? {})) {
      if (this.conditions.get(index) !== null) this.conditions.set(index, warning);
    }
    if (!pass) {
      c.size -= c.time == null ? 0 : Math.min(answer.from, c.high) - from;
      having(c, {time: null, low: over ? c.high : answer.next}).found.push(...answer.records);
      return;
    }
    having(pass, {at: answer.next, found: [...pass.found, ...answer.records].slice(-this.limit), steps: pass.steps + 1});
    if (!over) return;
    const full = pass.found.length === this.limit;
    having(c, {pass: null, high: full ? pass.found[0][0] : pass.from, window: full ? this.limit : pass.steps > 1 ? c.window : 8 * c.window});
    c.found.push(...pass.found.reverse());
  }

  // Read until the first `want` records are certain, or until `signal` aborts. `show` gets them after each step.
  async run(want, signal, show) {
    const running = new Set();
    for (;;) {
      const records = this.merge(want);
      show(records);
      const needed = this.cursors.filter(c => !signal.aborted && !c.busy && !c.error && c.low < c.high && c.used === c.found.length);
      for (const c of needed.sort((x, y) => x.steps - y.steps).slice(0, REQUESTS - running.size)) {
        const step = this.step(having(c, {busy: true, steps: c.steps + 1}), signal).then(() => { c.failures = 0; }, async error => {
          if (signal.aborted) return;
          if (++c.failures <= retriesOf(error)) await sleep(500); // a quota, a new leader, or the object store
          else c.error = error.message;
        }).then(() => {
          c.busy = false;
          running.delete(step);
        });
        running.add(step);
      }
      if (!running.size) return records;
      await Promise.race(running);
    }
  }
}

// A Search that collects the lines of `streamit consume --format json`. It finds no records, so it reads on to its end.
class Export extends Search {
  constructor(args, ranges, stop) {
    super(args, null, ranges, false);
    having(this, {stop, lines: [], size: 0});
  }

  get isFull() { return this.size >= EXPORT_MAX; }

  async request(args, signal) {
    const answer = await super.request({...args, lines: 1}, signal);

    this.lines.push(...answer.records);
    this.size += sum(answer.records, line => line.length);
    if (this.isFull) this.stop();
    return {...answer, records: []};
  }
}

// ---- one record ----

const strictUtf8 = new TextDecoder('utf-8', {fatal: true, ignoreBOM: true});

function utf8(data) {
  try {
    return strictUtf8.decode(data);
  } catch {
    return null;
  }
}

const hex = (data, between = ' ') => Array.from(data, byte => byte.toString(16).padStart(2, '0')).join(between);

function unhex(digits) {
  if (Uint8Array.fromHex) return Uint8Array.fromHex(digits); // faster, but older browsers lack it

  const data = new Uint8Array(digits.length / 2), digit = at => (digits.charCodeAt(at) & 15) + 9 * (digits.charCodeAt(at) >> 6);
  for (let i = 0; i < data.length; i++) data[i] = 16 * digit(2 * i) + digit(2 * i + 1);
  return data;
}

const loadModule = name => import(`./${name}.js`)
  .catch(() => { throw new Error(`Cannot load ${name}.js. Reload the page.`); });

// JSON as people should see it: "Chlo\u00e9" becomes "Chloé". lib/serde/json_text.h has the rule.
function unescaped(text) {
  if (!/^[ \t\n\r]*["{[]/.test(text)) return text;

  return text.replace(/\\u[dD][89abAB][\da-fA-F]{2}\\u[dD][c-fC-F][\da-fA-F]{2}|\\u[\da-fA-F]{4}|\\[\\/]/g, escape => {
    const character = JSON.parse(`"${escape}"`);
    return /[\0-\x1f"\\\p{Surrogate}]/u.test(character) ? escape : character;
  });
}

// The format of a text without a schema. Of a long one, only the words at its start are known.
function formatOfText(text, isWhole) {
  if (/[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(text)) return 'binary';
  if (!/^\s*[{[]/.test(text)) return 'text';
  if (!isWhole) return /^[\s\d{}[\],:.+eE-]*[a-z\\]{0,5}$/.test(text.replace(/"(\\.|[^"\\])*"?|true|false|null/g, '')) ? 'JSON' : 'text';

  try {
    JSON.parse(text);
    return 'JSON';
  } catch {
    return 'text';
  }
}

const previewBytes = ([, text, digits]) => text === null ? unhex(digits) : new TextEncoder().encode(text);

// The start of a key or value: [length, text], or [length, null, hex digits], or null.
// `decoded` is a promise, as in decoded.js. `label`, if there is one, gets the name of the format.
function preview(part, decoded, label = element('span')) {
  if (!part) return element('span', 'data dim', 'null');

  const [length, text] = part, data = previewBytes(part), isBinary = text === null || data[0] === 0;
  const out = isBinary ? element('span', 'data dim', hex(data)) : element('span', 'data', unescaped(text));

  say(label, isBinary ? 'binary' : formatOfText(text, data.length === length));
  decoded.then(({text: json, format, reason, isCut} = {}) => {
    if (format) say(having(label, {className: 'data info', title: format}), format.split(',')[0].replace('JSON', 'JSON Schema'));
    if (reason) having(out, {className: 'data warn', title: visible(reason)});
    else if (format) say(having(out, {className: 'data', title: format}), `${unescaped(json)}${isCut ? '…' : ''}`);
  });
  return out;
}

// Its method showValue(cells) puts columns in the place of the value, or with null shows the value again.
function recordLine({topic, keys}, record) {
  const {partition, row: [offset, at, key, value]} = record;
  const decoded = i => Promise.resolve(record.row.decoded).then(parts => parts?.[i]);
  const body = element('div'), format = element('span', 'data dim'), start = preview(value, decoded(1), format);
  const out = element('details', '', element('summary', '', element('span', 'data dim', stamp(at)), element('span', 'data n', partition),
    element('span', 'data n', offset), preview(key, decoded(0)), start,
    element('span', 'data dim n wide', value ? bytes(value[0]) : ''), format), body);
  out.ontoggle = async () => {
    if (!out.open) return body.replaceChildren();
    body.replaceChildren('Loading …');

    try {
      const {recordView} = await loadModule('record'), wanted = () => out.open && out.isConnected;
      body.replaceChildren(...await recordView({topic, partition, offset, keys}, wanted));
    } catch (error) {
      body.replaceChildren(element('p', 'bad', error.message));
    }
  };
  return having(out, {record, showValue: cells => out.firstChild.children[4].replaceWith(cells ?? start)});
}

// ---- the records of a topic ----

// The filter of an address. Its arguments `key` and `text` are short forms that take any text.
function filterOf({filter = '', key, text}) {
  const isWord = /^[\w.:@/-]+$/.test(key) && key !== 'null';
  const others = [key && `key = ${isWord ? key : JSON.stringify(key)}`, text && JSON.stringify(text)].filter(Boolean);
  return filter.trim() && others.length ? [`(${filter})`, ...others].join(' and ') : others.join(' and ') || filter.trim();
}

// Parse a list such as 0,2,5-7 for a topic with `total` partitions. @return a test for the number of a partition
function partitionTest(text, total) {
  const ranges = (text?.trim() ? text.split(',') : []).map(item => {
    const [, first, last = first] = /^\s*(\d+)\s*(?:-\s*(\d+)\s*)?$/.exec(item) ?? [];
    if (!(Number(first) <= Number(last))) throw new Error(`Partitions: expected numbers or ranges such as 0,2,5-7, found "${item}".`);
    if (last >= total) throw new Error(`The topic has only ${plural(total, 'partition')}, counted from 0.`);
    return [first, last].map(Number);
  });
  return id => !ranges.length || ranges.some(([first, last]) => id >= first && id <= last);
}

// The box for the fields that are shown as columns. Its method draw() fills the lines that are new in `list`.
function columnChooser(args, list, title) {
  const box = having(element('input'), {id: 'columns', type: 'search', value: args.columns ?? '', placeholder: 'status, customer.city', autocomplete: 'off', spellcheck: false});
  const problem = having(element('span', 'bad'), {role: 'alert'});
  let columns;

  const choose = () => loadModule('columns').then(({Columns}) => {
    (columns ??= new Columns(args, list, title, text => say(problem, text))).choose(box.value);
  }).catch(error => say(problem, error.message));
  box.onchange = box.onsearch = () => {
    remember({columns: box.value.trim()});
    choose();
  };

  if (args.columns) choose();
  return having(element('div', 'chooser', problem, element('label', '', 'Columns ', box)), {draw: () => columns?.draw()});
}

function searchForm(args) {
  const field = (label, tag, id, properties, ...options) => {
    const input = having(element(tag, '', ...options.map(([value, text]) => new Option(text, value))), {id, ...properties});
    return [input, element('label', '', label, input)];
  };
  const words = {type: 'search', autocomplete: 'off', spellcheck: false};
  const fields = [
    field('Filter', 'input', 'filter', {...words, value: args.filter, placeholder: 'a word, or: total > 490 and (status = PAID or key = order-17)',
      title: 'A word or a "quoted text" is found in keys, values and headers.\nCompare FIELD, key, value, key.FIELD or header.NAME with = != < <= > >= or ~ (contains).\nJoin with and, or, not and parentheses.'}),
    field('Keys as', 'select', 'keys', {value: args.keys === 'int' ? 'int' : ''}, ['', 'text or schema'], ['int', 'integers']),
    field('Partitions', 'input', 'partition', {size: 10, autocomplete: 'off', value: args.partition ?? '', placeholder: 'all, or 0,2,5-7'}),
    field('Start at', 'select', 'start', {value: args.time ? 'time' : args.offset ? 'offset' : args.start === 'oldest' ? 'oldest' : ''},
      ['', 'the newest'], ['oldest', 'the oldest'], ['offset', 'an offset'], ['time', 'a time']),
    field('Offset', 'input', 'offset', {type: 'number', min: 0, max: 1e15, value: args.offset ?? 0}),
    field(zoneLabel('Time'), 'input', 'time', {type: 'datetime-local', step: 1, value: localTime(Number(args.time ?? Date.now() - 900000)).slice(0, 19)}),
    field(zoneLabel('Before'), 'input', 'until', {type: 'datetime-local', step: 1, value: localTime(args.until ?? NaN).slice(0, 19)})];
  const [filter, keys, partition, start, offset, when, until] = fields.map(([input]) => input);
  const range = () => {
    const starts = {time: {time: parseTime(when.value) || 0}, offset: {offset: offset.value || 0}};
    return {...starts[start.value] ?? {start: start.value}, until: parseTime(until.value) || null};
  };
  const search = follow => go({topic: args.topic, filter: filter.value, keys: keys.value, columns: $('columns').value.trim(),
    partition: partition.value, ...follow ? {follow: 1} : range()});
  start.onchange = () => [offset, when].forEach(input => { input.parentNode.hidden = input.disabled = start.value !== input.id; });
  start.onchange();
  keys.onchange = () => search(args.follow);
  return having(element('form', '', ...fields.map(([, label]) => label), having(element('button', '', 'Search'), {id: 'search', type: 'submit'}),
    having(button(args.follow ? 'Stop following' : 'Follow live', () => search(!args.follow)), {id: 'follow'})), {
    onsubmit(event) {
      event.preventDefault();
      search(false);
    }});
}

// `loading` is the promise of the topic. The search ends when `closed` aborts.
function recordList(address, loading, closed) {
  const timeOf = ms => ms ? Math.max(0, Number(ms) || 0) : null, until = address.follow ? null : timeOf(address.until);
  const args = {...address, filter: filterOf(address), key: null, text: null, until, since: address.follow ? null : timeOf(address.time)};
  const {topic, filter: filtered, follow} = args, backward = !!follow || !(args.time || args.offset || args.start === 'oldest');
  const [list, status, gaps, progress] = [['div', 'records'], ['span', 'status'], ['div', 'gaps'], ['progress', 'progress']].map(([tag, id]) => having(element(tag), {id}));
  const uncommitted = having(element('p', 'dim', '', link('open transaction', {transactions: 1}), '.'), {id: 'uncommitted', hidden: true});
  const titles = ['Time', 'Partition', 'Offset', 'Key', 'Value', 'Size', 'Format'].map(name => element('span', /Part|Off|Size/.test(name) ? 'n' : '', name));
  const chooser = columnChooser(args, list, titles[4]);
  let search, ranges, running, isChosen, want = PAGE;
  const cancel = having(button('Cancel', () => running.abort()), {id: 'cancel'}), more = having(button('', () => run()), {id: 'more'});
  const save = having(button('Export', () => exportAll().catch(showError)), {id: 'export', title: 'Download all matches as lines of JSON'});
  const showError = ({message, at}) => {
    say(having(status, {className: 'bad'}), message);
    if (at === undefined || closed.aborted) return;

    // A mistake in the filter: put the cursor there.
    status.append(' ', link('Search for it as a text', {...addressArgs(), key: null, text: null, filter: JSON.stringify(filtered)}));
    having($('filter'), {ariaInvalid: 'true'}).focus();
    $('filter').setSelectionRange(at, at);
  };
  const show = records => {
    sync(list, records, record => having(recordLine(args, record), {open: !!args.open && record.key === `${args.partition} ${args.offset}`}));
    chooser.draw();
  };
  const rangesOf = ({partitions}, low) => partitions.filter(p => isChosen(p.id))
    .map(p => ({id: p.id, error: p.error, low: Math.min(p.end, Math.max(p.start, low(p))), high: p.end}));
  const showGaps = ({cursors, skipped, problem, warnings}) => {
    const errors = new Map();
    cursors.filter(c => c.error).forEach(c => errors.set(c.error, [...new Set(errors.get(c.error)).add(c.id)]));
    const texts = [...errors].slice(0, 5).map(([error, ids]) => `${ids.length > 1 ? 'Partitions' : 'Partition'} ${ids.slice(0, 20).join(', ')}${ids.length > 20 ? ' and more' : ''} could not be read: ${error}`);
    if (skipped) texts.push('Some records are left out: the console does not read compressed batches of more than 16 MiB. Use streamit consume.');
    if (problem) texts.push(`Some records could not be searched by their content, such as ${problem}`);
    warnings?.forEach(warning => texts.push(`${capital(warning)}.`));
    sync(gaps, texts.map(line => ({key: line})), ({key: line}) => element('p', 'problem', line));
    const held = cursors.filter(c => c.stable < c.end);
    uncommitted.hidden = !held.length;
    uncommitted.firstChild.data = `Uncommitted records and all later ones are left out: up to ${count(sum(held, c => c.end - c.stable))} in ${held.length > 1
      ? plural(held.length, 'partition') : `partition ${held[0]?.id}`}. They wait for an `;
  };

  async function run() {
    running = new AbortController();
    const began = performance.now(), timer = setTimeout(() => running.abort(), SEARCH_MS);
    const searched = () => `${count(search.read)} of ${count(search.total)}`;
    more.hidden = save.hidden = true;
    cancel.hidden = progress.hidden = false;
    const records = await search.run(want, running.signal, found => {
      show(found);
      having(progress, {max: search.total || 1, value: search.read});
      say(status, filtered || until != null ? `Searching: ${searched()} records read, ${count(found.length)} found` : 'Loading …');
    });
    clearTimeout(timer);
    const stopped = running.signal.aborted, order = records.length > 1 ? `, ${backward ? 'newest' : 'oldest'} first` : '';
    const none = search.cursors.some(c => c.error) ? 'No records could be read' : 'No records';
    cancel.hidden = progress.hidden = true;
    say(status, filtered ? `${stopped ? 'Stopped. ' : ''}${plural(records.length, 'record')} found${order}. Searched ${searched()} in ${((performance.now() - began) / 1000).toFixed(1)} s.`
      : `${stopped ? 'Stopped. ' : ''}${records.length ? plural(records.length, 'record') : none}${order}.`);
    save.hidden = !records.length;
    if (!stopped) want += PAGE;
    if (want > ROWS_MAX && !search.complete) status.append(' To see others, use a filter or another start.');
    having(more, {hidden: search.complete || want > ROWS_MAX, textContent: stopped ? 'Continue' : backward ? 'Show older' : 'Show newer'});
    showGaps(search);
  }

  // Search the whole range again, oldest first, and download the matches.
  async function exportAll() {
    const {download} = await loadModule('record');
    if (save.hidden || closed.aborted) return; // a search or an export has begun meanwhile

    const all = new Export({...args, filter: filtered, key: null, text: null}, ranges, () => running.abort());
    running = new AbortController();
    save.hidden = more.disabled = true;
    cancel.hidden = progress.hidden = false;
    cancel.focus();
    await all.run(1, running.signal, () => {
      having(progress, {max: all.total || 1, value: all.read});
      say(status, `Exporting: ${plural(all.lines.length, 'record')}`);
    });

    const hadFocus = document.activeElement === cancel;
    save.hidden = more.disabled = false;
    cancel.hidden = progress.hidden = true;
    if (hadFocus) save.focus();
    if (running.signal.aborted && !all.isFull) {
      say(status, 'The export was cancelled.');
      return;
    }

    // A file that lacks records says so in its name, because the notice on the page does not go with it.
    const records = plural(all.lines.length, 'record'), savePart = () => download(all.lines, `${topic}.incomplete.jsonl`);
    showGaps(all);
    if (all.skipped || all.cursors.some(c => c.error)) {
      status.replaceChildren(element('span', 'bad', `The export failed after ${records}, and was not saved. `), having(button('Save this part', savePart), {id: 'part'}));
    } else if (all.isFull) {
      savePart();
      say(status, `Exported only the first ${records}. An export ends at 100 MB: use streamit consume for more.`);
    } else {
      download(all.lines, `${topic}.jsonl`);
      say(status, `Exported ${records}.`);
    }
  }

  // Search what is new, once a second. If there is more than a page, the rest is skipped. The older records are searched
  // beside that, because a rare match takes long to find.
  async function keepFollowing(loaded) {
    const {id} = loaded, ends = new Map(loaded.partitions.map(p => [p.id, p.stable])); // of what has been read
    const past = new Search(args, closed, rangesOf(loaded, () => 0).map(range => ({...range, high: ends.get(range.id)})), true);
    let newer = [], older = [], isSearching = true;

    function draw() {
      const isKept = ({partition, row: [offset]}) => offset >= loaded.partitions[partition]?.start;
      const records = loaded.id === id ? [...newer, ...older].filter(isKept).slice(0, PAGE) : [], isOpen = list.querySelector('[open]');
      const reach = records.length === PAGE || past.complete ? ''
        : ` ${isSearching ? 'Searching' : 'Searched only'} ${count(past.read)} of ${count(past.total)} older records.`;

      say(status, isOpen ? 'Paused while a record is open.' : `Following: the newest ${filtered ? 'matches' : 'records'} appear at the top.${reach}`);
      if (!isOpen) show(records);
    }

    running = new AbortController();
    setTimeout(() => running.abort(), SEARCH_MS);
    past.run(PAGE, running.signal, found => {
      older = found;
      draw();
    }).then(() => { isSearching = false; });

    for (; !closed.aborted; await sleep(1000)) {
      draw();
      if (document.hidden || list.querySelector('[open]')) continue;

      loaded = await loadTopic(topic, closed).catch(error => error.status === 404 ? {id, partitions: []} : loaded);
      if (loaded.id !== id) {
        reopen();
        continue;
      }

      search = new Search(args, closed, rangesOf(loaded, p => ends.get(p.id) ?? 0), true);
      const highs = search.cursors.map(c => c.high);
      newer = [...await search.run(PAGE, closed, () => {}), ...newer].slice(0, PAGE);
      search.cursors.forEach((c, i) => c.error || ends.set(c.id, Math.min(highs[i], c.stable ?? Infinity)));
      draw();
      showGaps({...past, cursors: [...past.cursors.filter(c => c.error && c.size > 0), ...search.cursors], skipped: past.skipped + search.skipped, problem: search.problem ?? past.problem});
    }
  }

  cancel.hidden = progress.hidden = more.hidden = save.hidden = true;
  closed.addEventListener('abort', () => running?.abort());
  loading.then(async loaded => {
    if (args.since != null && until != null && until <= args.since) throw new Error('"Before" must be later than the time to start at.');

    isChosen = partitionTest(args.partition, loaded.count);
    ranges = rangesOf(loaded, () => Number(args.offset) || 0).map(range => ({...range, time: timeOf(args.time)}));
    if (filtered) having(args, await (await loadModule('decoded')).filterArgs(args, closed));
    search = new Search(args, closed, ranges, backward);

    if (closed.aborted) return;
    if (follow) keepFollowing(loaded);
    else run();
  }, () => {}).catch(showError);
  return element('section', '', searchForm(args), element('div', 'status', progress, cancel, having(status, {className: 'dim'}), save, chooser), gaps, uncommitted,
    element('div', 'columns', ...titles), list, more);
}
