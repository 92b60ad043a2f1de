// Filters records as the page shows them, and exports them. This module is loaded when a search has a filter.

import {base64, utf8} from './decode.js';
import {parseFilter} from './filter.js';
import {download, headersOf, loadRecord} from './record.js';

const STEP_MS = 500; // of decoding; then the page can draw, and the user can cancel
const PREVIEW_BYTES = 256, EXPORT_MAX = 100e6 /* characters */;
const HINT_MAX = 64; // characters, for a node's 256 bytes
const lenientUtf8 = new TextDecoder('utf-8', {ignoreBOM: true});

const textOf = data => data && lenientUtf8.decode(data);

// The record that filter.js compares, from the bytes of its key, value and headers.
export async function shownRecord([keyData, valueData, headers], decode, hasIntegerKey) {
  const partOf = async (data, isInteger) => {
    const decoded = data && await decode(data, {isInteger});
    return {data, ...decoded, text: decoded?.text ?? textOf(data)};
  };
  const key = await partOf(keyData, hasIntegerKey), value = await partOf(valueData, false);

  return {key, value, headers: headersOf(headers).map(pair => pair.map(textOf)), headerData: headers,
    problem: value.reason ?? key.reason ?? value.caveat ?? key.caveat};
}

// ---- searching ----

// With these arguments, a node leaves out records that cannot match; see records.c. That is much faster than loading all.
function hintsOf(required, hasIntegerKey) {
  const hints = {};

  for (const {subject, path, operator, given, json, text, isOrdering, sawField} of required) {
    const isLiteral = !isOrdering && given !== 'null' && !/[\0-\x1f"\\\ufffd]/.test(text);
    if (!isLiteral) continue;

    // A field gives a hint only after a record has had it, or the page could not warn of a misspelled name. It must be
    // compared with a string, because a number or an object has many spellings.
    const equalsString = operator === '=' && (json === undefined || typeof json === 'string');
    if (path && subject !== 'header' && !(sawField && equalsString)) continue;

    // Where a node compares the key exactly, it must have only one spelling.
    const isExactKey = hasIntegerKey ? /^-?\d{1,19}$/.test(given) && BigInt.asIntN(64, BigInt(given)) === BigInt(given) : /^[^"{[]/.test(given);
    const mayBeInteger = hasIntegerKey && subject !== 'value' && subject !== 'header';
    if (subject === 'key' && !path && operator === '=' && isExactKey && text.length <= HINT_MAX) hints.key = text;
    else if (!mayBeInteger && text.length > (hints.contains?.length ?? 0)) hints.contains = [...text].slice(0, HINT_MAX).join('');
  }
  return hints;
}

// A key or value as a node sends it for a list.
function previewOf({data}) {
  if (!data) return null;

  const text = data[0] === 0 ? null : utf8(data);
  return text === null ? [data.length, null, hex(data.subarray(0, PREVIEW_BYTES), '')] : [data.length, text.slice(0, PREVIEW_BYTES)];
}

// Does the steps of a Search with whole records. The constructor throws if the filter is invalid.
export class Matcher {
  constructor({args: {keys, filter: source}, decode}) {
    const filter = source ? parseFilter(source) : {matches: () => true, comparisons: [], required: []};
    having(this, {decode, filter, isInteger: keys === 'int'});
  }

  // The fields that were looked for in JSON, but never found.
  get missing() { return this.filter.comparisons.filter(one => one.sawJson && !one.sawField).map(one => `${one.subject}.${one.path}`); }

  // A large record comes in pieces.
  async record({topic, partition}, [offset, timestamp, ...pieces], signal) {
    const isWhole = pieces.length === 3 && pieces.every(piece => !piece || piece[1].length === 2 * piece[0]);
    const parts = isWhole ? pieces.map(piece => piece && unhex(piece[1])) : await loadRecord({topic, partition, offset}, () => !signal.aborted);
    return {topic, partition, offset, timestamp, ...await shownRecord(parts, this.decode, this.isInteger)};
  }

  matches(record) {
    try {
      return this.filter.matches(record);
    } catch (error) {
      record.problem = `The JSON cannot be compared: ${error.message}`; // it is nested too deeply for the stack
      return false;
    }
  }

  // @return what a step keeps of a match
  keep({offset, timestamp, key, value}) { return [offset, timestamp, previewOf(key), previewOf(value)]; }

  // Like askRecords. The answer has a `problem` if a record was left out that could not be read.
  async read(args, signal) {
    const hints = hintsOf(this.filter.required, this.isInteger);
    const answer = await askRecords({...args, ...hints, filter: null, whole: 1, last: 0}, signal);
    const records = [], deadline = performance.now() + STEP_MS;

    for (const row of answer.records) {
      const record = await this.record(args, row, signal);
      if (this.matches(record)) records.push(this.keep(record));
      else if (record.problem) answer.problem ??= `partition ${args.partition}, offset ${record.offset}. ${record.problem}.`;

      const isFull = !args.last && records.length === args.limit;
      if (isFull || performance.now() > deadline) return {...answer, records, next: record.offset + 1};
    }
    return {...answer, records};
  }
}

// ---- the export ----

// Members of a line of `streamit consume --format json`. Decoded JSON is copied as text, so numbers keep their digits.
function membersText(name, {data, text, format, id, message, reason}) {
  const named = message ? `,"${name}_message":${JSON.stringify(message)}` : '';
  if (format) return `"${name}":${text.replace(/[\r\n]/g, '')}${id ? `,"${name}_schema_id":${id}` : ''}${named}`;

  const plain = data && utf8(data), members = data && plain === null ? {[`${name}_base64`]: base64(data)} : {[name]: plain};
  return JSON.stringify({...members, [`${name}_error`]: reason}).slice(1, -1);
}

// A Matcher that collects lines of JSON and gives its Search no records, so that the search reads on to its end.
export class Exporter extends Matcher {
  constructor(search, stop) {
    super(search);
    having(this, {stop, lines: [], size: 0});
  }

  get isFull() { return this.size >= EXPORT_MAX; }

  keep({topic, partition, offset, timestamp, key, value, headerData}) {
    const place = JSON.stringify({topic, partition, offset, timestamp}).slice(1, -1);
    const list = headersOf(headerData).map(([name, data]) => `{${membersText('name', {data: name})},${membersText('value', {data})}}`);
    return `{${place},${membersText('key', key)},${membersText('value', value)},"headers":[${list}]}\n`;
  }

  async read(args, signal) {
    const answer = await super.read({...args, limit: null}, signal);

    this.lines.push(...answer.records);
    this.size += sum(answer.records, line => line.length);
    if (this.isFull) this.stop();
    return {...answer, records: []};
  }

  save(file) { download(this.lines, file); }
}
