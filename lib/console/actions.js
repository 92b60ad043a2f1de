// The dialogs that change something. This module is loaded when the first one is opened.
//
// Only a button opens a dialog, and only its submit button acts. No address does either, because other pages can link
// to any address. actions.c has the requests.

import {utf8} from './decode.js';
import {headersOf, loadRecord} from './record.js';

// For the dialogs of other modules.
export {act, checkSameTopic, choice, confirmation, dialog, field, note, numberField, previewTable, row};

const RECORD_MAX = 16 << 20; // bytes, as CONSOLE_RECORD_MAX
const RESET_TOPICS_MAX = 32; // of one request, as in actions.c
const PREVIEW_BYTES = 400;
const DEAD_LETTER_PREFIXES = ['__dlq.errors.', '__connect.errors.']; // headers from queue groups and from Kafka Connect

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

// The lines of a textarea as pairs [name, value].
function pairsOf(area) {
  return area.value.split('\n').filter(line => line.trim()).map(line => {
    const at = line.indexOf('=');
    if (at < 1) throw new Error(`Expected NAME=VALUE in the ${area.name}, not "${line}".`);
    return [line.slice(0, at).trim(), line.slice(at + 1)];
  });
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

function bytesOf(input, format) {
  if (format === 'text') return encode(input.value);

  const digits = input.value.replace(/\s/g, '');
  if (digits.length % 2 || /[^0-9a-f]/i.test(digits)) throw new Error(`The ${input.name} must be pairs of hex digits.`);
  return unhex(digits);
}

// The name or value of a header, after its length as a zigzag varint.
function withLength(data) {
  const length = [];
  let n = data ? 2 * data.length : 1;
  for (; n > 127; n >>= 7) length.push(n & 127 | 128);
  return [Uint8Array.of(...length, n), data ?? ''];
}

// Key, value and the pairs of `headers` are bytes or null. @return the message for the user
async function produce(topic, wanted, {key, value, headers}) {
  const body = new Blob([key ?? '', value ?? '', ...headers.flat().flatMap(withLength)]);
  if (body.size > RECORD_MAX) throw new Error('The console sends records of at most 16 MiB. Use streamit produce.');

  const {partition, offset} = await act('produce', {name: topic, partition: wanted, key_len: key?.length, value_len: value?.length}, body);
  return [`Sent to ${topic}: `, link(`partition ${partition}, offset ${offset}`, {topic, partition, offset, open: 1})];
}

// The last form, because the next record is often similar.
let draft = {};

export const send = ({topic}) => dialog(`Send a record to ${topic}`, 'Send', async () => {
  const {topicSchemas} = await loadModule('encode'), schemas = await topicSchemas(topic, state.page.closing.signal);
  const key = field('Key', 'key', {placeholder: 'none'});
  const value = field('Value', 'value', {rows: 7}, 'textarea');
  const headers = field('Headers', 'headers', {rows: 2, placeholder: 'NAME=VALUE, one on each line'}, 'textarea');
  const partition = numberField('Partition', 'partition', {placeholder: 'automatic'});

  // If there is a schema that the console cannot write, the user must choose a format.
  const formats = schema => [...schema ? [schema.encode ? ['avro', `Avro, schema ${schema.id}`] : ['', 'choose …']] : [], ['text', 'text'], ['hex', 'hex digits']];
  const keyFormat = choice('Key as', 'key_format', formats(schemas.key));
  const valueFormat = having(choice('Value as', 'value_format', [...formats(schemas.value), ['null', 'null (tombstone)']]), {required: true});
  const fields = [key, value, headers, partition, keyFormat, valueFormat];

  // A format that was chosen before the topic had this schema is not kept.
  const about = ['key', 'value'].map(part => schemas[part]?.about).filter(Boolean);
  if (draft.topic === topic) fields.slice(0, draft.about === `${about}` ? 6 : 4).forEach((one, i) => { one.value = draft.fields[i].value; });
  draft = {topic, fields, about: `${about}`};

  valueFormat.onchange = () => having(value, {disabled: valueFormat.value === 'null', placeholder: valueFormat.value === 'avro' ? schemas.value.example : ''});
  valueFormat.onchange();

  const dataOf = (input, {value: format}) => {
    if (!format) throw new Error(`Choose a format for the ${input.name}.`);
    return format === 'avro' ? schemas[input.name].encode(input.value) : bytesOf(input, format);
  };

  return {
    content: [...about.map(note), key.label, value.label, headers.label, row(partition, keyFormat, valueFormat)],
    async submit() {
      const record = {
        key: key.value ? dataOf(key, keyFormat) : null,
        value: value.disabled ? null : dataOf(value, valueFormat),
        headers: pairsOf(headers).map(pair => pair.map(encode))};
      return {message: await produce(topic, partition.value, record)};
    }};
});

const recordOf = ([key, value, headers]) => ({key, value, headers: headersOf(headers)});

// What a dead letter is about: {topic, partition, offset, record: the copy in it}. Null for any other record.
function sourceOf(record) {
  const header = wanted => {
    const value = record.headers.findLast(([name]) => utf8(name) === wanted)?.[1];
    return value && utf8(value);
  };
  const prefix = DEAD_LETTER_PREFIXES.find(one => header(`${one}topic`));
  if (!prefix) return null;

  const [topic, partition, offset] = ['topic', 'partition', 'offset'].map(name => header(prefix + name));
  return {topic, partition, offset, record: {...record, headers: record.headers.filter(([name]) => !utf8(name)?.startsWith(prefix))}};
}

function excerpt(data) {
  if (!data?.length) return data ? 'empty' : 'null';

  const text = utf8(data) ?? hex(data.subarray(0, PREVIEW_BYTES));
  return text.length > PREVIEW_BYTES ? `${text.slice(0, PREVIEW_BYTES)} … (${bytes(data.length)})` : text;
}

// `parts` is the result of loadRecord.
export const sendAgain = ({parts, ...place}) => dialog('Send this record again', 'Send', async view => {
  const source = sourceOf(recordOf(parts));
  let record = source?.record ?? recordOf(parts);
  let about = 'Key, value and headers are sent byte for byte, with a new timestamp.';

  if (source) {
    const {topic, partition, offset} = source;
    about = `This is a dead letter for offset ${offset} of ${topic}-${partition}. The original record is sent, without the error headers. The dead letter stays.`;

    // By default, a queue group does not copy the record into its dead letter.
    if (!record.key && !record.value && !record.headers.length) {
      record = recordOf(await loadRecord({topic, partition, offset}, () => view.open).catch(error => {
        throw new Error(`This dead letter has no copy of its record, and offset ${offset} of ${topic}-${partition} cannot be read. ${capital(error.message)}`);
      }));
    }
  }

  const target = source ?? place;
  const topic = field('To the topic', 'topic', {value: target.topic, required: true});
  const partition = numberField('Partition', 'partition', {value: target.partition, placeholder: 'automatic'});
  topic.oninput = () => { partition.value = topic.value === target.topic ? target.partition : ''; };

  const headers = record.headers.slice(0, ROWS_MAX).map(pair => pair.map(excerpt).join(': ')).join('\n') || 'none';
  const blocks = [['Key', excerpt(record.key)], ['Value', excerpt(record.value)], ['Headers', headers]]
    .map(([title, text]) => element('div', '', element('h3', '', title), element('pre', '', text)));

  return {
    content: [note(about), row(topic, partition), ...blocks],
    async submit() {
      // The node might create a topic whose name is mistyped.
      const name = topic.value.trim();
      await ask('topic', {name});
      return {message: await produce(name, partition.value, record), keepsPage: true};
    }};
});

// ---- topics ----

// A dialog may stay open for hours, and its preview says nothing about a new topic of the same name.
async function checkSameTopic(name, id) {
  if ((await ask('topic', {name})).id !== id) throw new Error(`The topic ${name} was deleted and created again. It was not changed. Open this dialog again.`);
}

// Delete the records below each partition's `end`, until `view` is closed or a request fails.
async function purge(args, partitions, view) {
  const waiting = [...partitions];
  let done = 0, failure;

  async function work() {
    while (waiting.length && view.open && !failure) {
      const p = waiting.shift();
      try {
        p.start = (await act('topic_purge', {...args, partition: p.id, before: p.end})).start;
        done++;
      } catch (error) {
        failure ??= `Partition ${p.id}: ${error.message}`;
      }
    }
  }

  await Promise.all(Array.from({length: REQUESTS}, work));
  if (done < partitions.length) throw new Error(`Purged ${done} of ${plural(partitions.length, 'partition')}. ${failure ?? ''}`);
}

export const purgeTopic = ({topic}) => dialog(`Purge ${topic}`, 'Delete the records', async view => {
  const {id, partitions} = await loadTopic(topic), confirm = confirmation(topic), preview = element('div');
  const partition = numberField('Partition', 'partition', {max: partitions.length - 1, placeholder: 'all'});
  const chosen = () => partitions.filter(p => partition.value === '' || p.id === Number(partition.value));
  const records = () => plural(sum(chosen(), p => p.end - p.start), 'record');
  const cells = p => p.error ? [p.id, {text: p.error, cls: 'bad'}, ''] : [p.id, count(p.end - p.start), p.end];

  partition.oninput = () => preview.replaceChildren(
    element('p', '', `This deletes ${records()} permanently. The topic, its settings and records that arrive from now on stay.`),
    previewTable(['Partition', 'Records to delete:n', 'New first offset:n'], chosen().map(cells)));
  partition.oninput();

  return {
    content: [preview, row(confirm, partition)],
    async submit() {
      await checkSameTopic(topic, id);

      const message = `Deleted ${records()} of ${topic}.`, unknown = chosen().filter(p => p.error);
      await purge({name: topic, confirm: confirm.confirmed()}, chosen().filter(p => p.end > p.start), view).finally(partition.oninput);
      if (unknown.length) throw new Error(`${message} ${plural(unknown.length, 'partition')} could not be purged: ${unknown[0].error}`);
      return {message};
    }};
}, true);

export const deleteTopic = ({topic}) => dialog(`Delete the topic ${topic}`, 'Delete the topic', async () => {
  const [{id, partitions}, {groups, warning}] = await Promise.all([loadTopic(topic), loadGroups({topic}).catch(() => ({groups: []}))]);
  const records = `${partitions.some(p => p.error) ? 'at least ' : ''}${plural(sum(partitions, p => p.end - p.start), 'record')}`;
  const confirm = confirmation(topic);

  return {
    content: [element('p', '', `This deletes ${plural(partitions.length, 'partition')} with ${records} permanently.`),
      groups.length ? previewTable(['Groups that read it', 'Members:n'], groups.map(group => [group.name, group.members])) : '',
      warning ? element('p', 'notice', `Other groups may read it. ${warning}`) : '', confirm.label],
    async submit() {
      await checkSameTopic(topic, id);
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

function resetTable(before, after) {
  const offsets = new Map(before.partitions.map(([topic, partition, offset]) => [`${topic} ${partition}`, offset]));

  return previewTable(['Topic', 'Partition:n', 'Now:n', 'New:n', 'Effect'], after.partitions.map(([topic, partition, offset]) => {
    const old = offsets.get(`${topic} ${partition}`);
    let effect = '';
    if (offset === old) effect = {text: 'none', cls: 'dim'};
    else if (offset < old) effect = `reads ${count(old - offset)} again`;
    else if (old >= 0) effect = {text: `skips ${count(offset - old)}`, cls: 'warn'};
    return [topic, partition, old == null ? '' : committed(old), offset, effect];
  }));
}

export const resetGroup = ({group}) => dialog(`Reset the offsets of ${group}`, 'Preview', async view => {
  const answer = await ask('group', {name: group}), topics = [...new Set(answer.partitions.map(([topic]) => topic))];
  if (!topics.length) throw new Error('The group has no offsets.');

  const all = answer.count > answer.partitions.length ? `the first ${topics.length} topics` : 'all topics';
  const topic = choice('Topic', 'topic', [...topics.length > 1 ? [['', all]] : [], ...topics.map(name => [name, name])]);
  const partition = numberField('Partition', 'partition', {placeholder: 'all'});
  const to = choice('Reset to', 'to', [['beginning', 'the beginning'], ['end', 'the end'], ['time', 'a time'], ['offset', 'an offset']]);
  const when = field(zoneLabel('Time'), 'time', {type: 'datetime-local', step: 1, required: true, value: localTime(Date.now() - 3600000).slice(0, 19)});
  const offset = numberField('Offset', 'offset', {required: true});
  const inputs = [row(topic, partition), row(to, when, offset)], preview = having(element('div'), {ariaLive: 'polite'});

  // The user must have seen the preview of exactly these values.
  const values = () => [topic, partition, to, when, offset].map(one => one.value).join(' ');
  let previewed;

  view.oninput = () => {
    previewed = null;
    preview.replaceChildren(note('Nothing changes before you have seen the new offsets.'));
    having(view.ok, {textContent: 'Preview', className: ''});
    for (const one of [when, offset]) one.label.hidden = one.disabled = to.value !== one.name;
  };
  view.oninput();

  return {
    content: [membersNotice(answer), ...inputs, preview],
    async submit() {
      const chosen = topic.value ? [topic.value] : topics, asked = values();
      const args = {name: group, partition: partition.value, to: to.value, at: {time: parseTime(when.value), offset: offset.value}[to.value]};
      if (previewed === asked) return {message: `Reset ${plural((await reset(chosen, args)).count, 'offset')} of ${group}.`};

      const [before, after] = await Promise.all([ask('group', {name: group}), reset(chosen, {...args, preview: 1})]);
      if (asked !== values()) return null;

      previewed = asked;
      preview.replaceChildren(resetTable(before, after), shortened(after), to.value === 'end' ? note('Records that arrive before the reset are skipped too.') : '');
      having(view.ok, {textContent: 'Reset the offsets', className: 'danger'});
      return null;
    }};
});

export const deleteGroup = ({group}) => dialog(`Delete the group ${group}`, 'Delete the group', async () => {
  const answer = await ask('group', {name: group}), confirm = confirmation(group);
  const rows = answer.partitions.map(one => [one[0], one[1], committed(one[2]), figure(lagOf(one))]);

  return {
    content: [membersNotice(answer), element('p', '', 'This deletes the group and these offsets permanently. The records stay.'),
      previewTable(['Topic', 'Partition:n', 'Committed:n', 'Lag:n'], rows), shortened(answer), confirm.label],
    async submit() {
      await act('group_delete', {name: group, confirm: confirm.confirmed()});
      return {message: `Deleted the group ${group}.`, next: {groups: 1}};
    }};
}, true);
