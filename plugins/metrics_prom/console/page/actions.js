// The dialogs that change something. This module is loaded when the first one is opened.
//
// Only a button opens a dialog, and only its submit button acts. No address does either, because other pages can link
// to any address. actions.c has the requests.

import {loadDecoded} from './decoded.js';
import {formatted, loadRecord, recordOf, sourceOf} from './record.js';

// For the dialogs of other modules.
export {act, atMost, checkSameTopic, choice, confirmation, dialog, field, forEach, hasNewSurprises, loadLosses, lossText, NEW_READERS, note,
  numberField, offsetsKey, previewTable, row, surprisesNotice};

const RECORD_MAX = 16 << 20; // bytes, as CONSOLE_RECORD_MAX
const RESET_TOPICS_MAX = 32; // of one request, as in actions.c
const PREVIEW_BYTES = 400, EDITED_MAX = 1 << 20;
const NEW_READERS = 'Consumers have started since the preview, so nothing was deleted. Check it, and confirm again.';

// ---- requests ----

async function act(what, args, body = null) {
  // An empty value of a setting counts, so `query` does not fit.
  const given = Object.entries(args).filter(([name, value]) => value != null && (value !== '' || name.startsWith('set.')));

  // Under the page's own referrer policy, some browsers hide the origin.
  const options = {method: 'POST', headers: {'StreamIt-Action': '1'}, referrerPolicy: 'same-origin', body, signal: AbortSignal.timeout(60000)};
  const response = await fetchAsUser(`console/${what}?${new URLSearchParams(given)}`, options).catch(() => {
    throw new Error('The node has not responded. Check whether the change was made before you try again.');
  });
  return bodyOf(response);
}

// Ask the broker what the action `of` would lose. `shown` is an earlier result that the user has accepted.
// @return {losses: {text, count, stated: the action itself says so}, is_confirmed: none is new or larger}
const loadLosses = (of, args, shown) => act('losses', {...args, of, confirmed: shown?.receipt});
const lossText = ({losses}) => losses.map(loss => `${capital(loss.text)}.`).join(' ');

// For dialogs that show the records or offsets themselves: the other losses of some results, such as failed jobs.
const surprisesOf = results => results.flatMap(result => result?.losses.filter(loss => !loss.stated) ?? []);
const hasNewSurprises = now => !now.is_confirmed && surprisesOf([now]).length > 0;
function surprisesNotice(...results) {
  const losses = surprisesOf(results);
  return losses.length ? having(element('p', 'notice long', lossText({losses})), {id: 'loss', tabIndex: 0}) : '';
}

// Run `work` for each item, some at a time, while `goesOn()` is true. @return the items that are left
async function forEach(items, work, goesOn = () => true) {
  const waiting = [...items];
  await Promise.all(Array.from({length: REQUESTS}, async () => {
    while (waiting.length && goesOn()) await work(waiting.shift());
  }));
  return waiting;
}

// ---- the parts of a dialog ----

// An input, a textarea or a select. Its property `label` is the element that shows it with its title.
function field(title, name, properties = {}, tag = 'input', ...content) {
  const input = having(element(tag, '', ...content), {name, autocomplete: 'off', autocapitalize: 'off', spellcheck: false, ...properties});
  return having(input, {label: element('label', '', title, input)});
}

const numberField = (title, name, properties) => field(title, name, {type: 'number', min: 0, ...properties});
const choice = (title, name, options) => field(title, name, {}, 'select', ...options.map(([value, text]) => new Option(text, value)));
const row = (...fields) => element('div', 'fields', ...fields.map(one => one.label));
const note = text => element('p', 'dim', text);

// The field in which the user repeats the name of what is deleted. The node compares its `confirmed()` again.
function confirmation(name) {
  const typed = visible(name).replaceAll('\n', '\\n').replaceAll('\t', '\\t');
  const input = field(element('span', '', 'To confirm, type ', element('b', '', typed)), 'confirm', {required: true});

  input.oninput = () => input.setCustomValidity(input.value === typed ? '' : 'This is not the same text.');
  return having(input, {confirmed: () => input.value === typed ? name : input.value});
}

function previewTable(columns, rows) {
  const out = table('preview', columns, {pageRows: 8, isSortable: false});
  out.show(rows.map((cells, i) => [i, cells]), 'Nothing.');
  return out;
}

// Open a dialog. `prepare(view)` loads what it needs, and returns {content, submit}. `submit` acts, and returns
// {message, next: the page to show, keepsPage: do not reload this one}, or null to keep the dialog open. Errors of both
// appear in the dialog.
async function dialog(title, verb, prepare, isDangerous = false) {
  if (document.querySelector('dialog')) return;

  const page = state.page, opener = document.activeElement.className;
  const content = element('div', 'content', note('Loading …'));
  const problem = having(element('p', 'problem'), {role: 'alert', hidden: true});
  const ok = having(element('button', isDangerous ? 'danger' : '', verb), {type: 'submit', disabled: true});
  const cancel = button('Cancel', () => view.close());
  const form = element('form', '', element('h2', '', title), content, problem, element('div', 'buttons', cancel, ok));
  const view = having(element('dialog', '', form), {ariaLabel: title, ok, onclose: () => view.remove()});

  // A request that was sent cannot be taken back, so its error is shown even if the dialog has been closed.
  const fail = error => {
    if (view.open) say(having(problem, {hidden: false}), capital(error.message));
    else if (form.ariaBusy) toast('bad', capital(error.message));
  };

  $('toast').replaceChildren();
  document.body.append(view);
  view.showModal();
  page.closing.signal.addEventListener('abort', () => view.close());

  const prepared = await prepare(view).catch(fail);
  content.replaceChildren(...prepared?.content ?? []);
  if (!prepared) return;
  ok.disabled = false;
  content.querySelector('input, select, textarea')?.focus();

  form.onkeydown = event => {
    if (event.key !== 'Enter') return;

    // A key that is held down must not open a dialog and submit it too.
    const isShortcut = event.ctrlKey || event.metaKey;
    if (event.repeat || isShortcut) event.preventDefault();
    if (isShortcut && !event.repeat) form.requestSubmit();

    // A record can be sent while it is still empty, so in its form Enter only moves on.
    if (!isShortcut && event.target.matches('input, select') && form.querySelector('textarea')) {
      event.preventDefault();
      const stops = [...form.elements].filter(one => !one.disabled && one !== cancel);
      stops[stops.indexOf(event.target) + 1].focus();
    }
  };

  // The second half of a double click must not confirm a preview that the first half has loaded.
  ok.onclick = event => event.detail < 2;

  form.onsubmit = async event => {
    event.preventDefault();
    if (form.ariaBusy) return;

    form.ariaBusy = 'true';
    problem.hidden = true;
    say(cancel, 'Close');
    const result = await prepared.submit().catch(fail);
    form.ariaBusy = null;
    say(cancel, 'Cancel');
    if (!form.contains(document.activeElement)) ok.focus(); // a new preview has replaced the field
    if (!result) return;

    view.close();
    view.remove();
    toast('', ...[result.message].flat());
    if (page !== state.page || result.keepsPage) return;
    if (result.next) go(result.next);
    else route();
    if (!result.next) document.getElementsByClassName(opener)[0]?.focus();
  };
}

// ---- records ----

const encode = text => new TextEncoder().encode(text);

// Bytes as text, in which \xHH stands for a byte that `special` matches or that cannot be shown.
function escaped(data, special) {
  const text = utf8(data), codes = bytes => hex(bytes, '').replace(/../g, '\\x$&');
  const unsafe = new RegExp(`${UNSAFE.source}|\\\\(?=x|N$)|${special}`, 'g'), safe = part => part.replace(unsafe, one => codes(encode(one)));
  return text === null ? Array.from(data, byte => byte > 127 || byte === 92 ? codes([byte]) : safe(String.fromCharCode(byte))).join('') : safe(text);
}

const parseEscaped = text => Uint8Array.from(text.split(/\\x([\da-f]{2})/i).flatMap((piece, i) => [...i % 2 ? unhex(piece) : encode(piece)]));

function headersField(headers = []) {
  const text = headers.map(([name, value]) => `${escaped(name, '[\\s=]')}=${value ? escaped(value, '\\n|^\\s|\\s$') : '\\N'}`).join('\n');
  const input = field('Headers', 'headers', {rows: Math.min(5, headers.length + 2), value: text, placeholder: 'NAME=VALUE, one on each line'}, 'textarea');
  input.label.append(element('small', '', '\\xHH is one byte, and the value \\N is null.'));

  const data = () => input.value.split('\n').filter(line => line.trim()).map(line => {
    const [, name, value] = /^([^=]*)=(.*)$/s.exec(line) ?? [];
    if (name == null) throw new Error(`Expected NAME=VALUE in the headers, not "${line}".`);
    return [parseEscaped(name.trim()), value.trim() === '\\N' ? null : parseEscaped(value.trim())];
  });
  return having(input, {data});
}

// The field for a key or a value. Its property `format` is the choice of how the text becomes bytes.
function partField(name) {
  const isKey = name === 'key', input = isKey ? field('Key', name) : field('Value', name, {rows: 9}, 'textarea'), encoders = new Map();
  const format = choice(`${capital(name)} as`, `${name}_format`,
    [['text', 'text'], ['escaped', 'text with \\xHH'], ['hex', 'hex digits'], ['null', isKey ? 'null' : 'null (tombstone)']]);
  let original, shown; // the record's part, and the text that the field got for it

  // Until the user types, the field shows the original in the chosen format, if that format can show it.
  function showOriginal() {
    const {data, json, isLarge} = original;
    if (isLarge) return having(input, {placeholder: `${bytes(data.length)} are too many to edit here. Unless you type, they are sent unchanged.`});

    const forms = {hex: () => hex(data), escaped: () => escaped(data, isKey ? '\\n' : '\\r')};
    input.value = forms[format.value]?.() ?? json ?? (original.isText ? utf8(data) : input.value);
    shown = input.value;
  }

  having(format, {required: !isKey, onchange() {
    having(input, {disabled: format.value === 'null', placeholder: encoders.get(format.value)?.example ?? (isKey && !original?.data ? 'none' : '')});
    if (original?.data && input.value === shown) showOriginal();
  }});

  return having(input, {
    format,

    // Add the formats of a schema; see encodersOf.
    offer(list = []) {
      for (const one of list) {
        if (!encoders.has(one.label)) format.add(new Option(visible(one.label), one.label), format.length - 4);
        encoders.set(one.label, one);
      }
    },

    // Begin with bytes or null. If they have a schema, `json` is what the encoder `label` needs.
    edit(data, json, label) {
      const text = data && utf8(data), isText = text !== null && visible(text) === text && !(isKey && text.includes('\n'));
      const plain = text === null || data[0] === 0 ? 'hex' : 'escaped';
      format.value = label ?? (isText || (isKey && !data) ? 'text' : plain);
      if (!data && !isKey) format.value = 'null';

      original = {data, json, isText, format: format.value, isLarge: (json ?? data)?.length > EDITED_MAX / (isText || json ? 1 : 8)};
      shown = '';
      format.onchange();
    },

    isUnchanged: () => input.value === shown && (original.format === format.value || (original.isLarge && !input.disabled)),

    // The encoder whose result data() is, if any.
    encoder: () => input.isUnchanged() ? null : encoders.get(format.value),

    data() {
      if (input.isUnchanged()) return original.data;
      if (input.disabled || (isKey && !input.value)) return null;
      if (!format.value) throw new Error(`Choose a format for the ${name}.`);
      if (format.value !== 'hex') return (encoders.get(format.value)?.encode ?? {text: encode, escaped: parseEscaped}[format.value])(input.value);

      const digits = input.value.replace(/\s/g, '');
      if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error(`The ${name} must be pairs of hex digits.`);
      return unhex(digits);
    }});
}

// The name or value of a header, after its length as a zigzag varint.
function withLength(data) {
  const length = [];
  let n = data ? 2 * data.length : 1;
  for (; n > 127; n >>= 7) length.push(n & 127 | 128);
  return [Uint8Array.of(...length, n), data ?? ''];
}

const loadSchemas = async topic => (await loadModule('formats')).topicSchemas(topic, state.page.closing.signal);

// `fields` are those for the key, the value and the headers. `isMeant(part, id, schemas)` is as for checkFitting.
// @return the message for the user
async function produce(topic, wanted, fields, isMeant) {
  const encoders = fields.slice(0, 2).map(one => one.encoder()), parts = await Promise.all(fields.map(async one => one.data()));
  const headers = parts.pop(), {checkFitting, framedOf, idHeaderOf, splitFramed} = await loadModule('fitting');

  // Consumers trust a header that names a schema, and then expect no prefix.
  encoders.forEach((encoder, i) => {
    const header = encoder && parts[i] && idHeaderOf(headers, fields[i].name);
    if (header) [header[1], parts[i]] = splitFramed(parts[i], encoder.format);
  });

  const [key, value] = parts, record = {key, value, headers};
  const body = new Blob([key ?? '', value ?? '', ...headers.flat().flatMap(withLength)]);
  if (body.size > RECORD_MAX) throw new Error('The console sends records of at most 16 MiB. Use streamit produce.');

  // The topic may have got a schema since the dialog was opened. The form then offers it.
  const schemas = await loadSchemas(topic);
  for (const one of fields.slice(0, 2)) one.offer(schemas[one.name]?.encoders);
  await checkFitting(topic, {key: framedOf(record, 'key'), value: framedOf(record, 'value')}, schemas, (part, id) => isMeant(part, id, schemas));

  const {partition, offset} = await act('produce', {name: topic, partition: wanted, key_len: key?.length, value_len: value?.length}, body);
  return [`Sent to ${topic}: `, link(`partition ${partition}, offset ${offset}`, {topic, partition, offset, open: 1})];
}

// The last form, because the next record is often similar.
let draft = {};

export const send = ({topic}) => dialog(`Send a record to ${topic}`, 'Send', async () => {
  const [{id}, schemas] = await Promise.all([ask('topic', {name: topic}), loadSchemas(topic)]);
  const [key, value] = ['key', 'value'].map(partField), headers = headersField();
  const partition = numberField('Partition', 'partition', {placeholder: 'automatic'});

  // If there is a schema that the console cannot write, the user must choose a format.
  for (const one of [key, value].filter(({name}) => schemas[name])) {
    const {encoders} = schemas[one.name];
    one.offer(encoders);
    if (!encoders.length) one.format.add(new Option('choose …', ''), 0);
    one.format.selectedIndex = 0;
  }

  // A format that was chosen before the topic had this schema is not kept.
  const fields = [key, value, headers, partition, key.format, value.format];
  const about = ['key', 'value'].map(part => schemas[part]?.about).filter(Boolean);
  if (draft.topic === topic) fields.slice(0, draft.about === `${about}` ? 6 : 4).forEach((one, i) => { one.value = draft.fields[i].value; });
  draft = {topic, fields, about: `${about}`};
  for (const one of [key, value]) one.format.onchange();

  return {
    content: [...about.map(note), key.label, value.label, headers.label, row(partition, key.format, value.format)],
    async submit() {
      // A user who has seen the topic's schema may choose another format.
      const hasSeen = (part, _, current) => current[part].about === schemas[part]?.about;
      await checkSameTopic(topic, id);
      return {message: await produce(topic, partition.value, [key, value, headers], hasSeen)};
    }};
});

// Put a key or value into its field, as JSON if it has a schema. A user gets only the schemas of a topic's own subjects,
// so a dead letter has two `attempts`: [topic, () => its decoded parts]. @return why it is not shown as JSON, or ''
async function startEditing(input, data, attempts, closed) {
  const {encodersOf} = await loadModule('formats');
  let problem = '';

  for (const [topic, load] of data ? attempts : []) {
    try {
      const decoded = (await load())[input.name === 'key' ? 0 : 1];
      if (decoded.reason && !decoded.lacksRegistry) throw new Error(decoded.reason);
      if (!decoded.id && !decoded.guid) break;

      const encoders = await encodersOf(topic, input.name, decoded, closed), isIndented = input.rows && decoded.text.length < EDITED_MAX / 4;
      const pieces = isIndented && formatted(decoded.text) || [decoded.text.replace(/[\r\n]/g, '')];
      input.offer(encoders);
      input.edit(data, element('div', '', ...pieces).textContent, encoders[0].label);
      return '';
    } catch (error) {
      problem ||= `The ${input.name} cannot be edited as JSON. ${capital(error.message)}.`;
    }
  }

  input.edit(data);
  return problem;
}

// `parts` is the result of loadRecord.
export const sendAgain = ({parts, ...place}) => dialog('Correct and send again', 'Send', async view => {
  const source = sourceOf(recordOf(parts)), closed = state.page.closing.signal;
  let record = source?.record ?? recordOf(parts), stored = {place, parts};
  let about = 'The copy gets a new timestamp, and this record stays.';

  if (source) {
    const {topic, partition, offset} = source;
    about = `This is a dead letter for offset ${offset} of ${topic}-${partition}. The original record is sent, without the error headers. The dead letter stays.`;

    // A dead letter lacks its record if that was too large, or the group has copies turned off.
    if (!record.key && !record.value && !record.headers.length) {
      stored = {place: {topic, partition, offset}};
      record = recordOf(stored.parts = await loadRecord(stored.place, () => view.open).catch(error => {
        throw new Error(`This dead letter has no copy of its record, and offset ${offset} of ${topic}-${partition} cannot be read. ${capital(error.message)}`);
      }));
    }
  }

  const target = source ?? place, attempts = [...new Set([target.topic, place.topic])].map(name => {
    let loading;
    return [name, () => loading ??= loadDecoded({...stored.place, schemas_of: name}, stored.parts, closed)];
  });
  const [key, value] = ['key', 'value'].map(partField), headers = headersField(record.headers);
  const problems = await Promise.all([key, value].map(one => startEditing(one, record[one.name], attempts, closed)));

  const topic = field('To the topic', 'topic', {value: target.topic, required: true}), hint = having(note(''), {hidden: true});
  const partition = numberField('Partition', 'partition', {value: target.partition, placeholder: 'automatic'});

  // Another key belongs to another partition, unless the user has chosen one.
  topic.oninput = key.oninput = () => { partition.value = topic.value === target.topic && key.isUnchanged() ? target.partition : ''; };
  partition.oninput = () => { key.oninput = null; };

  const {framedOf, idHeaderOf, idOf} = await loadModule('fitting');

  // A bad record often lacks the schema that the consumers of its topic expect.
  topic.onchange = async () => {
    const name = topic.value.trim(), schemas = await loadSchemas(name);
    for (const one of [key, value]) one.offer(schemas[one.name]?.encoders);

    const label = schemas.value?.encoders[0]?.label, isLacking = label && record.value && record.value[0] !== 0 && !idHeaderOf(record.headers, 'value');
    if (name === topic.value.trim()) say(having(hint, {hidden: !isLacking}), `The topic ${name} has a schema, but this value has none. To encode JSON with it, choose "${label}".`);
  };
  await topic.onchange();

  return {
    content: [note(`${about} What you do not change is sent byte for byte.`), ...problems.filter(Boolean).map(text => element('p', 'notice', text)),
      row(topic, partition), key.label, value.label, row(key.format, value.format), having(hint, {className: 'notice'}), headers.label],
    async submit() {
      // A record may go back to its own topic with the schema that it had there, or without one.
      const name = topic.value.trim();
      const isAsBefore = (part, id) => name === target.topic && (!id || id === idOf(framedOf(record, part)));
      return {message: await produce(name, partition.value, [key, value, headers], isAsBefore), keepsPage: true};
    }};
});

// ---- topics ----

// A dialog may stay open for hours, and its preview says nothing about a new topic of the same name.
async function checkSameTopic(name, id) {
  if ((await ask('topic', {name})).id !== id) throw new Error(`The topic ${name} was deleted and created again. It was not changed. Open this dialog again.`);
}

// Offsets also count markers of transactions, and records that compaction has removed.
const atMost = n => `${n ? 'up to ' : ''}${plural(n, 'record')}`;

// Delete the records below each partition's `end`, until `view` is closed or a request fails.
async function purge(args, partitions, view) {
  let done = 0, failure;

  await forEach(partitions, async p => {
    try {
      p.start = (await act('topic_purge', {...args, partition: p.id, before: p.end})).start;
      done++;
    } catch (error) {
      failure ??= `Partition ${p.id}: ${error.message}`;
    }
  }, () => view.open && !failure);
  if (done < partitions.length) throw new Error(`Purged ${done} of ${plural(partitions.length, 'partition')}. ${failure ?? ''}`);
}

export const purgeTopic = ({topic}) => dialog(`Purge ${topic}`, 'Delete the records', async view => {
  const {id, partitions: whole, settings} = await loadTopic(topic), confirm = confirmation(topic), preview = element('div');
  if (Object.fromEntries(settings)['cleanup.policy'] === 'compact') {
    throw new Error('This topic is compacted, so it cannot be purged. Delete a key with a null value, or set cleanup.policy to compact,delete.');
  }

  const losses = await loadLosses('topic_purge', {name: topic});

  // No deletion passes an open transaction.
  const partitions = whole.map(p => ({...p, end: p.stable, held: p.end - p.stable}));
  const partition = numberField('Partition', 'partition', {max: partitions.length - 1, placeholder: 'all'});
  const chosen = () => partitions.filter(p => partition.value === '' || p.id === Number(partition.value));
  const records = () => atMost(sum(chosen(), p => p.end - p.start)), held = () => sum(chosen(), p => p.held);
  const heldText = () => held() ? ` An open transaction keeps ${atMost(held())}.` : '';
  const cells = p => p.error ? [p.id, {text: p.error, cls: 'bad'}, ''] : [p.id, count(p.end - p.start), p.end];

  partition.oninput = () => preview.replaceChildren(
    element('p', '', `This deletes ${records()} permanently. The topic, its settings and records that arrive from now on stay.`),
    held() ? element('p', 'notice', heldText()) : '',
    previewTable(['Partition', 'Offsets to delete:n', 'New first offset:n'], chosen().map(cells)));
  partition.oninput();

  return {
    content: [preview, surprisesNotice(losses), row(confirm, partition)],
    async submit() {
      await checkSameTopic(topic, id);

      const message = `Deleted ${records()} of ${topic}.${heldText()}`, unknown = chosen().filter(p => p.error);
      await purge({name: topic, confirm: confirm.confirmed()}, chosen().filter(p => p.end > p.start), view).finally(partition.oninput);
      if (unknown.length) throw new Error(`${message} ${plural(unknown.length, 'partition')} could not be purged: ${unknown[0].error}`);
      return {message};
    }};
}, true);

export const deleteTopic = ({topic}) => dialog(`Delete the topic ${topic}`, 'Delete the topic', async () => {
  const confirm = confirmation(topic), readers = element('div', 'preview'), seen = new Set();

  // @return whether a group has members that the user has not seen with any
  async function showReaders() {
    const {groups, warning} = await loadGroups({topic}).catch(error => ({groups: [], warning: `${capital(error.message)}.`})), before = seen.size;
    readers.replaceChildren(groups.length ? previewTable(['Groups that read it', 'Members:n'], groups.map(group => [group.name, group.members])) : '',
      warning ? element('p', 'notice', `Other groups may read it. ${warning}`) : '');
    for (const group of groups) if (group.members) seen.add(group.name);
    return seen.size > before;
  }

  const {id} = await ask('topic', {name: topic});
  let [shown] = await Promise.all([loadLosses('topic_delete', {name: topic}), showReaders()]);
  const loss = element('p', '', lossText(shown));

  return {
    content: [loss, readers, confirm.label],
    async submit() {
      const hasNewReaders = await showReaders();
      await checkSameTopic(topic, id);
      const now = await loadLosses('topic_delete', {name: topic}, shown);
      if (!now.is_confirmed) {
        shown = now;
        say(loss, lossText(shown));
        if (!hasNewReaders) throw new Error('This may lose more than the preview showed, so nothing was deleted. Check it, and confirm again.');
      }
      if (hasNewReaders) throw new Error(NEW_READERS);

      await act('topic_delete', {name: topic, confirm: confirm.confirmed()});
      return {message: `Deleted the topic ${topic}.`, next: {topics: 1}};
    }};
}, true);

// ---- groups ----

const committed = offset => offset >= 0 ? offset : {text: 'nothing', cls: 'dim'};
const shortened = ({count: all, partitions}) => all > partitions.length ? note(`This shows ${count(partitions.length)} of ${count(all)} partitions.`) : '';
const membersNotice = ({members}) => members.length ? element('p', 'notice', `The group has ${plural(members.length, 'member')}. Stop its consumers first.`) : '';

// @return {count, partitions: rows [topic, partition, new offset]}
async function reset(topics, args) {
  const all = {count: 0, partitions: []};
  for (let at = 0; at < topics.length; at += RESET_TOPICS_MAX) {
    const part = await act('group_reset', {...args, topics: topics.slice(at, at + RESET_TOPICS_MAX).join(',')}).catch(error => {
      throw at === 0 || args.preview ? error : new Error(`Only the topics before ${topics[at]} were reset: ${error.message}`);
    });
    all.count += part.count;
    all.partitions.push(...part.partitions);
  }
  return all;
}

// @return a function that finds the offset of a partition in rows [topic, partition, offset]
function offsetsOf({partitions}) {
  const offsets = new Map(partitions.map(([topic, partition, offset]) => [`${topic} ${partition}`, offset]));
  return (topic, partition) => offsets.get(`${topic} ${partition}`);
}

// `moves` are those of loadRanges, with the new `offset` if there is one.
function movesTable(moves) {
  return previewTable(['Topic', 'Partition:n', 'Now:n', 'New:n', 'Effect'], moves.map(({topic, partition, old, offset, start, end, remark = ''}) => {
    let effect = {text: ''};
    if (offset == null || offset === old) effect = {text: 'none', cls: 'dim'};
    else if (offset < old) effect = {text: `reads ${count(Math.min(old, end) - offset)} again`};
    else if (old >= 0) effect = {text: `skips ${count(offset - Math.max(old, start))}`, cls: 'warn'};
    return [topic, partition, committed(old), offset ?? '', {...effect, text: effect.text + remark}];
  }));
}

// It fails if the group is gone. A shift ends before an open transaction, as in programs/cli/group_shift.c.
// @return {topic, partition, old, start, end, isRead: the group has members} for each selected partition
async function loadRanges(topics, {name, partition, to}) {
  const bounds = [{to: 'beginning'}, to === 'shift' ? {to: 'end'} : {to: 'offset', at: Number.MAX_SAFE_INTEGER}];
  const [group, starts, ends] = await Promise.all([ask('group', {name}), ...bounds.map(bound => reset(topics, {name, partition, ...bound, preview: 1}))]);

  const isCut = ({count: all, partitions}) => all > partitions.length;
  if (isCut(starts) || (isCut(group) && topics.includes(group.partitions.at(-1)[0]))) {
    throw new Error(`The console shows only the first ${count(ROWS_MAX)} partitions of a group. Choose an earlier topic, or use streamit group reset.`);
  }

  const oldOf = offsetsOf(group), endOf = offsetsOf(ends), isRead = group.members.length > 0;
  return starts.partitions.map(([topic, id, start]) => ({topic, partition: id, start, old: oldOf(topic, id) ?? -1, end: endOf(topic, id), isRead}));
}

function shifted(range, by) {
  if (range.old < 0) return range;

  const wanted = range.old + by, offset = Math.max(range.start, Math.min(range.end, wanted));
  return {...range, offset, remark: offset === wanted ? '' : `; limited to the ${offset > wanted ? 'beginning' : 'end'}`};
}

// Compaction leaves gaps, and transactions leave markers and aborted records, so the next record may come later.
async function nextRecord({topic, partition, old, start}, view) {
  for (let from = Math.max(old, start); view.open;) {
    const {records, next, end, skipped} = await ask('records', {topic, partition, from, limit: 1});
    if (skipped) throw new Error('The next batch is too large for the console. Use streamit group reset --skip.');
    if (records.length) return {topic, partition, offset: records[0][0]};
    if (next >= end) break;
    from = next;
  }
  throw new Error(`${topic}-${partition} has no committed record from offset ${old} on, so there is nothing to skip.`);
}

function excerpt(title, data, decoded) {
  const text = data ? decoded.text ?? utf8(data) ?? hex(data.subarray(0, PREVIEW_BYTES)) : 'null';
  return element('div', '', element('h3', '', title), element('pre', '', text.length > PREVIEW_BYTES ? `${text.slice(0, PREVIEW_BYTES)} …` : text));
}

const isRelative = ({to}) => to === 'shift' || to === 'skip';

// Set each partition to the offset that the preview has shown, unless the group or the log has moved since.
async function applyMoves(changes, topics, args) {
  const now = new Map((await loadRanges(topics, args)).map(range => [`${range.topic} ${range.partition}`, range]));

  for (const {topic, partition, old, offset, wasSent} of changes) {
    // A plugin's group is reset while it reads, so its offsets never rest.
    const range = now.get(`${topic} ${partition}`), mayMove = range?.isRead && !isRelative(args);
    const isInPlace = mayMove || range?.old === old || (wasSent && range?.old === offset);
    if (!isInPlace || offset < range.start || offset > range.end) {
      throw having(new Error(`The offsets of ${topic}-${partition} have changed since the preview, so it was not applied. Preview again.`), {isStale: true});
    }
  }

  let done = 0, failure;
  await forEach(changes, async move => {
    move.wasSent = true;
    await reset([move.topic], {name: args.name, partition: move.partition, to: 'offset', at: move.offset}).then(() => done++, error => { failure ??= error; });
  }, () => !failure);

  if (failure) throw done ? new Error(`Only ${done} of ${changes.length} offsets were moved. Submit again to move the rest. ${capital(failure.message)}`) : failure;
  return done;
}

// @return {content: the preview, apply(): makes the change, and returns the number of offsets}
async function planReset(topics, args, by, isQueue, view) {
  const ranges = await loadRanges(topics, args);

  // A reset to the same offset is not idle: a queue group then delivers its finished records again.
  const isChange = ({old, offset}) => offset != null && !(isRelative(args) && offset === old);

  // The table shows what is skipped. Failed jobs are lost wherever the group goes.
  const loadFailed = (topic, shown) => loadLosses('group_reset', {name: args.name, topic, partition: args.partition, to: 'beginning'}, shown);
  const failed = new Map();
  await forEach(isQueue ? topics : [], async topic => failed.set(topic, await loadFailed(topic)));

  const plan = (moves, ...more) => ({content: [movesTable(moves), surprisesNotice(...failed.values()), ...more], async apply() {
    await forEach(failed, async ([topic, shown]) => {
      if (hasNewSurprises(await loadFailed(topic, shown))) throw having(new Error('More jobs have failed since the preview. Preview again.'), {isStale: true});
    });
    return applyMoves(moves.filter(isChange), topics, args);
  }});
  if (!isRelative(args)) {
    const offsetOf = offsetsOf(await reset(topics, {...args, preview: 1}));
    return plan(ranges.map(range => ({...range, offset: offsetOf(range.topic, range.partition)})));
  }

  if (ranges.every(({old}) => old < 0)) throw new Error('The group has no committed offset there. Reset it to an offset instead.');
  if (args.to === 'shift') return plan(ranges.map(range => shifted(range, by)), note('Offsets also count compacted records and the markers of transactions.'));

  // The next records of the other partitions are probably good ones.
  if (ranges.length > 1) throw new Error('Choose the topic and the partition of the record to skip.');

  const place = await nextRecord(ranges[0], view), parts = await loadRecord(place, () => view.open);
  const decoded = await loadDecoded(place, parts, state.page.closing.signal);
  return plan([{...ranges[0], start: place.offset, offset: place.offset + 1, remark: `: the record at ${place.offset}`}],
    excerpt('Its key', parts[0], decoded[0]), excerpt('Its value', parts[1], decoded[1]));
}

export const resetGroup = ({group}) => dialog(`Reset the offsets of ${group}`, 'Preview', async view => {
  const answer = await ask('group', {name: group}), topics = [...new Set(answer.partitions.map(([topic]) => topic))];
  if (!topics.length) throw new Error('The group has no offsets.');

  const topic = choice('Topic', 'topic', [...topics.length > 1 ? [['', 'all topics']] : [], ...topics.map(name => [name, name])]);
  const partition = numberField('Partition', 'partition', {placeholder: 'all'});
  const to = choice('New position', 'to', [['beginning', 'the beginning'], ['end', 'the end'], ['time', 'a time'], ['offset', 'an offset'],
    ['shift', 'shift by …'], ['skip', 'skip the next record']]);
  const when = field(zoneLabel('Time'), 'time', {type: 'datetime-local', step: 1, required: true, value: localTime(Date.now() - 3600000).slice(0, 19)});
  const offset = numberField('Offset', 'offset', {required: true});
  const shift = numberField('Offsets (negative: back)', 'shift', {min: -1e15, max: 1e15, required: true});
  const inputs = [row(topic, partition), row(to, when, offset, shift)], preview = having(element('div', 'preview'), {ariaLive: 'polite'});

  // The user must have seen the preview of exactly these values.
  const values = () => [topic, partition, to, when, offset, shift].map(one => one.value).join(' ');
  let previewed, plan;

  view.oninput = () => {
    previewed = null;
    preview.replaceChildren(note('Nothing changes before you have seen the new offsets.'));
    having(view.ok, {textContent: 'Preview', className: ''});
    for (const one of [when, offset, shift]) one.label.hidden = one.disabled = to.value !== one.name;
  };
  view.oninput();

  return {
    content: [membersNotice(answer), answer.settings ? note('A queue group delivers all records from the new offset on, also those that it has finished.') : '', ...inputs, preview],
    async submit() {
      const chosen = topic.value ? [topic.value] : topics, asked = values();
      const args = {name: group, partition: partition.value, to: to.value, at: {time: parseTime(when.value), offset: offset.value}[to.value]};
      if (previewed === asked) {
        const changed = await plan.apply().catch(error => {
          if (error.isStale) view.oninput();
          throw error;
        });
        return {message: `Reset ${plural(changed, 'offset')} of ${group}.`};
      }

      plan = await planReset(chosen, args, Number(shift.value), Boolean(answer.settings), view);
      if (asked !== values()) return null;

      previewed = asked;
      preview.replaceChildren(...plan.content);
      having(view.ok, {textContent: 'Reset the offsets', className: 'danger'});
      return null;
    }};
});

// A group has no ID, so only its committed offsets tell whether it is still the one of a preview.
const offsetsKey = ({partitions}) => partitions.filter(row => row[2] >= 0).map(row => row.slice(0, 3)).join(' ');

export const deleteGroup = ({group}) => dialog(`Delete the group ${group}`, 'Delete the group', async () => {
  const confirm = confirmation(group), preview = element('div', 'preview');
  let shown, shownLosses;

  function show(answer, losses) {
    const rows = answer.partitions.map(one => [one[0], one[1], committed(one[2]), figure(lagOf(one))]);
    shown = offsetsKey(answer);
    shownLosses = losses;
    preview.replaceChildren(membersNotice(answer), element('p', '', 'This deletes the group and these offsets permanently. The records stay.'),
      surprisesNotice(losses), previewTable(['Topic', 'Partition:n', 'Committed:n', 'Lag:n'], rows), shortened(answer));
  }
  show(await ask('group', {name: group}), await loadLosses('group_delete', {name: group}));

  return {
    content: [preview, confirm.label],
    async submit() {
      const now = await ask('group', {name: group}), losses = await loadLosses('group_delete', {name: group}, shownLosses);
      if (offsetsKey(now) !== shown || hasNewSurprises(losses)) {
        show(now, losses);
        throw new Error('The offsets have changed since the preview, so nothing was deleted. Check them, and confirm again.');
      }

      await act('group_delete', {name: group, confirm: confirm.confirmed()});
      return {message: `Deleted the group ${group}.`, next: {groups: 1}};
    }};
}, true);
