// The view of one whole record. This module is loaded when the first record is opened.

import {loadDecoded} from './decoded.js';

const INDENTED_MAX = 1 << 18; // characters of decoded JSON; a few bytes can decode to a million lines
const DEAD_LETTER_PREFIXES = ['__dlq.errors.', '__streamit.errors.', '__connect.errors.']; // of queue groups, libstreamit and Kafka Connect

// A piece of a record. Each one counts as a fetch of its batch, so a quota may refuse it for a while.
async function loadPiece(args, wanted) {
  for (let failures = 0; wanted(); await sleep(1000)) {
    try {
      return (await ask('record', args)).records[0]?.slice(2);
    } catch (error) {
      if (error.status !== 503 || ++failures > 30) throw error;
    }
  }
  throw new Error('The record was closed.');
}

// Key, value and encoded headers: each is its bytes, or null. It stops when `wanted` returns false.
export async function loadRecord(args, wanted) {
  let parts, pos = 0;
  do {
    const pieces = await loadPiece({...args, pos}, wanted);
    if (!pieces) throw new Error('The record has been deleted.');
    parts ??= pieces.map(piece => piece && new Uint8Array(piece[0]));
    pieces.forEach((piece, k) => {
      if (piece?.[1]) parts[k].set(unhex(piece[1]), pos);
    });
    pos += Math.max(1, ...pieces.map(piece => piece ? piece[1].length / 2 : 0));
  } while (parts.some(part => part?.length > pos));
  return parts;
}

// A header is a name and a value, each after its length as a zigzag varint. @return pairs of bytes or null
export function headersOf(data) {
  const headers = [];
  let at = 0;
  const next = () => {
    let n = 0, scale = 1;
    for (; data[at] > 127; scale *= 128) n += (data[at++] & 127) * scale;
    n += data[at++] * scale;
    return n % 2 ? null : data.subarray(at, at += n / 2);
  };
  while (at < data?.length) headers.push([next(), next()]);
  return headers;
}

const headersText = data => headersOf(data).map(pair => pair.map(part => part ? utf8(part) ?? hex(part) : 'null').join(': ')).join('\n');

export const recordOf = ([key, value, headers]) => ({key, value, headers: headersOf(headers)});

// What a dead letter is about: {topic, partition, offset, record: the copy in it}. Null for any other record.
export function sourceOf(record) {
  const header = wanted => {
    const value = record.headers.findLast(([name]) => utf8(name) === wanted)?.[1];
    return value && utf8(value);
  };
  const prefix = DEAD_LETTER_PREFIXES.find(one => header(`${one}topic`));
  if (!prefix) return null;

  const [topic, partition, offset] = ['topic', 'partition', 'offset'].map(name => header(prefix + name));
  return {topic, partition, offset, record: {...record, headers: record.headers.filter(([name]) => !utf8(name)?.startsWith(prefix))}};
}

// Save texts or bytes as a file.
export function download(parts, file) {
  const href = URL.createObjectURL(new Blob(parts, {type: 'application/octet-stream'}));
  having(element('a'), {href, download: file}).click();
  URL.revokeObjectURL(href);
}

// Indent JSON without converting it, so that long numbers keep their digits.
// @return texts and elements; null if it is not JSON
export function formatted(text) {
  try {
    if (typeof JSON.parse(text) !== 'object') return [unescaped(text)];
  } catch {
    return null;
  }
  const tokens = unescaped(text).match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{[]\s*[}\]]|[{}[\],:]|[^\s"{}[\],:]+/g), colors = tokens.length < 20000;
  let depth = 0;
  const line = change => `\n${'  '.repeat(Math.min(depth += change, 20))}`;
  const out = tokens.map((token, i) => token === '{' || token === '[' ? token + line(1) : token === '}' || token === ']' ? line(-1) + token
    : token === ',' ? `,${line(0)}` : token === ':' ? ': ' : colors && tokens[i + 1] === ':' ? element('span', 'a', token) : token);
  return colors ? out : [out.join('')];
}

function dump(data) {
  const lines = [], shown = Math.min(data.length, 1 << 16);
  for (let at = 0; at < shown; at += 16) {
    const row = data.subarray(at, at + 16);
    lines.push(`${at.toString(16).padStart(6, '0')}  ${hex(row).padEnd(49)}${String.fromCharCode(...row).replace(/[^ -~]/g, '.')}`);
  }
  return lines.join('\n') + (shown < data.length ? '\nDownload it to see the rest.' : '');
}

// A key or value. Its bytes are shown at once, and replaced when the promise `decoded` has a result.
function dataBlock(title, data, file, decoded) {
  if (!data?.length) return [element('h3', '', `${title}: ${data ? 'empty' : 'null'}`)];
  const text = utf8(data), pre = text === null ? element('pre', 'hex', dump(data)) : element('pre', '', ...formatted(text) ?? [text]);
  const label = element('span', '', `${title}, ${bytes(data.length)}`), note = having(element('p', 'warn'), {hidden: true});

  decoded.then(({text: json, format, reason, caveat}) => {
    if (reason) {
      say(having(note, {hidden: false}), reason);
      say(having(pre, {className: 'hex'}), dump(data));
    } else if (format) {
      const indented = json.length <= INDENTED_MAX ? formatted(json) : null;
      if (caveat) say(having(note, {hidden: false}), caveat);
      label.append(`, ${format}`);
      having(pre, {className: ''}).replaceChildren(...(indented ?? [json]).map(visible));
    }
  });
  return [element('h3', '', label, button('Copy', () => copy(pre)), button('Download', () => download([data], file))), note, pre];
}

// Load a record, while `wanted` returns true. @return its elements
export async function recordView({topic, partition, offset, keys}, wanted) {
  const [key, value, headers] = await loadRecord({topic, partition, offset}, wanted);
  const file = `${topic}-${partition}-${offset}`, decoded = loadDecoded({topic, partition, offset, keys}, [key, value, headers], state.page.closing.signal);

  // A dead letter goes back to its source, so the right to write there is enough.
  const source = sourceOf(recordOf([key, value, headers]));
  const mayReturn = source && may('write topic', await rightsOn({topic: source.topic}).catch(() => []));
  const rights = mayReturn ? [] : ['write topic', 'idempotent_write cluster'];

  return [
    ...dataBlock('Key', key, `${file}.key`, decoded.then(parts => parts[0])),
    ...dataBlock('Value', value, `${file}.value`, decoded.then(parts => parts[1])),
    ...headers?.length ? [element('h3', '', 'Headers'), element('pre', '', headersText(headers))] : [],
    element('h3', '', 'This record', link('Link', {topic, partition, offset, keys, open: 1}),
      action('Send again', 'sendAgain', {topic, partition, offset, parts: [key, value, headers]}, ...rights)),
    having(command('Print it', `consume --topic ${quoted(topic)} --partition ${partition} --from ${offset} --count 1 --format json`), {className: 'command read-only'})];
}
