// Filters records as the page shows them, and exports them. This module is loaded when a search needs more than the
// node's comparison of bytes. The conditions mean the same as those of `streamit consume --filter`.

import {base64, utf8} from './decode.js';
import {download, headersOf, loadRecord} from './record.js';

const STEP_MS = 500; // of decoding; then the page can draw, and the user can cancel
const PREVIEW_BYTES = 256, EXPORT_MAX = 100e6 /* characters */;
const lenientUtf8 = new TextDecoder('utf-8', {ignoreBOM: true});

// ---- conditions ----

// Long integers become BigInt, so that ids are not rounded. @return undefined if the text is not JSON
function parseJson(text) {
  const exact = (_, value, context) => /^-?\d{16,20}$/.test(context?.source) ? BigInt(context.source) : value;
  try {
    return JSON.parse(text, /\d{16}/.test(text) ? exact : undefined);
  } catch {
    return undefined;
  }
}

const compact = json => JSON.stringify(json, (_, value) => typeof value === 'bigint' ? JSON.rawJSON(`${value}`) : value);
const lowerAscii = text => text.replace(/[A-Z]+/g, letters => letters.toLowerCase());
const isContainer = json => typeof json === 'object' && json !== null;

function isEqual(a, b) {
  if (!isContainer(a) || !isContainer(b)) return a === b;

  const names = Object.keys(a), isAlike = Array.isArray(a) === Array.isArray(b) && names.length === Object.keys(b).length;
  return isAlike && names.every(name => Object.hasOwn(b, name) && isEqual(a[name], b[name]));
}

class Condition {
  constructor(subject, path, operator, text) {
    const json = parseJson(text);
    having(this, {subject, path, operator, json, given: text, text: typeof json === 'string' ? json : text, names: path?.split('.') ?? []});
  }

  textMatches(text) {
    if (this.operator !== '~') return text === this.text || (text ?? 'null') === this.given;
    return text !== null && lowerAscii(text).includes(lowerAscii(this.text));
  }

  fieldMatches(field) {
    if (typeof field === 'string') return this.textMatches(field);
    return this.operator === '~' ? this.textMatches(compact(field)) : isEqual(field, this.json);
  }

  pathMatches(json, names) {
    if (json === undefined) return false;
    this.sawField ||= !names.length;
    if (!names.length && this.fieldMatches(json)) return true;
    if (!isContainer(json)) return false;

    if (Array.isArray(json)) {
      if (/^\d+$/.test(names[0])) return this.pathMatches(json[Number(names[0])], names.slice(1));

      // The text of an array includes that of the arrays in it. Reading them again would take quadratic time.
      const isSearched = item => !names.length && this.operator === '~' && isContainer(item);
      return json.some(item => !isSearched(item) && this.pathMatches(item, names));
    }

    // A name may contain dots. So try each dot as its end.
    return names.some((_, i) => {
      const name = names.slice(0, i + 1).join('.');
      return Object.hasOwn(json, name) && this.pathMatches(json[name], names.slice(i + 1));
    });
  }

  finds(record) {
    if (this.subject === 'header') {
      return headersOf(record.headers).some(([name, value]) => textOf(name) === this.path && this.textMatches(textOf(value)));
    }

    const part = record[this.subject];
    if (!this.path && this.textMatches(part.text)) return true;
    if (this.path ? !part.data : !part.format) return false;

    part.json ??= parseJson(part.text);
    if (part.json === undefined) record.problem ??= `The ${this.subject} is not JSON`;
    else this.sawJson = true;
    return this.pathMatches(part.json, this.names);
  }

  matches(record) { return this.finds(record) !== (this.operator === '!='); }
}

// What makes a text without quotes look like an expression. A keyword alone is a text, as in value.state=OR.
const NOT_PLAIN = /^[ \t-\r=~<>!']|[|()]|&&|(?<=[ \t-\r])(&|(and|or|not)(?![^ \t-\r]))|^(and|or|not)[ \t-\r]|[=~<>](?<=[ \t-\r,;&].*)|[ \t-\r]$/is;

// The conditions of a filter. It throws at the first mistake. programs/cli/filter.c has the same parser, and the reasons.
function parseFilter(source) {
  const conditions = [];
  let at = 0;

  function fail(expected) {
    throw new Error(`Filter: expected ${expected} at position ${[...source.slice(0, at)].length + 1}, found "${source.slice(at, at + 60)}". ` +
      'Only " && " joins conditions; or, not, parentheses, < and > are not supported. Put a literal text or name in double quotes: value~"a or b"');
  }
  function take(pattern, expected) {
    const [found] = pattern.exec(source.slice(at)) ?? fail(expected);
    at += found.length;
    return found;
  }
  function takeQuoted() {
    const quoted = /^"(\\.|[^"\\])*"/.exec(source.slice(at))?.[0] ?? '', text = parseJson(quoted);
    if (text === undefined || text.includes('\0') || /\p{Surrogate}/u.test(text)) fail('a complete JSON string without \\u0000');
    at += quoted.length;
    return text;
  }
  function takeName() {
    if (source.startsWith('""', at)) fail('a name');
    return source[at] === '"' ? takeQuoted() : take(/^[^ \t-\r.=~!<>()&|"']+/, 'a name');
  }
  function takeText() {
    const start = at;
    if (source[at] === '"') {
      takeQuoted();
    } else {
      const [text] = source.slice(at).split(' && ', 1), mistake = NOT_PLAIN.exec(text);
      at += mistake?.index ?? text.length;
      if (mistake) fail('plain text');
    }
    return source.slice(start, at);
  }

  do {
    const subject = take(/^((key|value)(?![a-z])|header(?=\.))/, 'key, value, key.FIELD, value.FIELD or header.NAME'), names = [];
    while (source[at] === '.') {
      at++;
      names.push(takeName());
    }
    conditions.push(new Condition(subject, names.join('.') || undefined, take(/^(!=|=|~)/, '=, != or ~'), takeText()));
  } while (take(/^( && |$)/, '" && " or the end'));
  return conditions;
}

const textOf = data => data && lenientUtf8.decode(data);

// ---- searching ----

// A key or value as a node sends it for a list.
function previewOf({data}) {
  if (!data) return null;

  const text = data[0] === 0 ? null : utf8(data);
  return text === null ? [data.length, null, hex(data.subarray(0, PREVIEW_BYTES), '')] : [data.length, text.slice(0, PREVIEW_BYTES)];
}

// Does the steps of a Search with whole records. The constructor throws if the filter is invalid.
export class Matcher {
  constructor({args: {key, keys, text, filter}, decode}) {
    const conditions = filter?.trim() ? parseFilter(filter.trim()) : [];
    if (key && keys !== 'int') conditions.push(new Condition('key', undefined, '=', key[0] === '"' ? JSON.stringify(key) : key));

    // A text may be copied from an open record, which has a space after each name, or be typed without JSON's escapes.
    const spellings = text ? [...new Set([text, text.replaceAll('": ', '":'), JSON.stringify(text).slice(1, -1)])] : [];
    having(this, {decode, text, spellings, isInteger: keys === 'int', conditions});
  }

  // The fields that were looked for in JSON, but never found.
  get missing() { return this.conditions.filter(one => one.sawJson && !one.sawField).map(one => `${one.subject}.${one.path}`); }

  async part(data, isInteger) {
    const decoded = data && await this.decode(data, {isInteger});
    return {data, ...decoded, text: decoded?.text ?? textOf(data)};
  }

  // A large record comes in pieces, and a node of version 0.4 sends only previews.
  async record({topic, partition}, [offset, timestamp, ...pieces], signal) {
    const isWhole = pieces.length === 3 && pieces.every(piece => !piece || piece[1].length === 2 * piece[0]);
    const parts = isWhole ? pieces.map(piece => piece && unhex(piece[1])) : await loadRecord({topic, partition, offset}, () => !signal.aborted);
    const key = await this.part(parts[0], this.isInteger), value = await this.part(parts[1], false);

    return {topic, partition, offset, timestamp, key, value, headers: parts[2], problem: value.reason ?? key.reason ?? value.caveat ?? key.caveat};
  }

  matches(record) {
    const hasText = ({text, format}) => format ? this.spellings.some(one => text.includes(one)) : text?.includes(this.text);
    if (this.text && ![record.key, record.value, {text: textOf(record.headers)}].some(hasText)) return false;

    try {
      return this.conditions.every(condition => condition.matches(record));
    } catch (error) {
      record.problem = `The JSON cannot be compared: ${error.message}`; // it is nested too deeply for the stack
      return false;
    }
  }

  // @return what a step keeps of a match
  keep({offset, timestamp, key, value}) { return [offset, timestamp, previewOf(key), previewOf(value)]; }

  // Like ask('records'). The answer has a `problem` if a record was left out that could not be read.
  async read(args, signal) {
    const answer = await ask('records', {...args, text: this.isInteger ? '' : args.text, whole: 1, last: 0}, signal);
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
function membersText(name, {data, text, format, id, reason}) {
  if (format) return `"${name}":${text.replace(/[\r\n]/g, '')}${id ? `,"${name}_schema_id":${id}` : ''}`;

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

  keep({topic, partition, offset, timestamp, key, value, headers}) {
    const place = JSON.stringify({topic, partition, offset, timestamp}).slice(1, -1);
    const list = headersOf(headers).map(([name, data]) => `{${membersText('name', {data: name})},${membersText('value', {data})}}`);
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
