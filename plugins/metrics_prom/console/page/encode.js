// Encodes JSON with a schema, for the forms that send a record. This module is loaded when one of them is opened.
//
// For Avro it accepts what `streamit produce` accepts (programs/cli/registry/avro_encode.c): the JSON that decode.js
// writes, a missing field that has a default, and a union without the name of its branch. Nothing is dropped or cut silently.

import {avroSchema, checkDepth, Decoder, FORMAT_NAMES, isChoice, SCALE_MAX, TIME_TYPE} from './decode.js';
import {idOf} from './fitting.js';
import {askSubjects} from './schemas.js';

const STEPS_MAX = 1 << 20, BYTES_MAX = 8 << 20; // Defaults can multiply without any input.
const RECENT_PARTITIONS = 4, RECENT_RECORDS = 20;
const KEY = 2, VALUE = 3; // in a row of the query `records`

// ---- JSON ----

// A number with all its digits.
class Digits {
  constructor(text) { this.text = text; }

  toJSON() { return Number(this.text); }
}

// Like JSON.parse, but a long number becomes Digits, an object has no prototype, and a repeated name is an error.
function parseJson(text) {
  JSON.parse(text);
  const tokens = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g);
  let at = 0;

  function next(depth) {
    const token = tokens[at++];
    checkDepth(depth);
    if (token !== '[' && token !== '{') return /^[-\d]/.test(token) && token.length > 15 ? new Digits(token) : JSON.parse(token);

    const out = token === '[' ? [] : Object.create(null);
    while (tokens[at] !== ']' && tokens[at] !== '}') {
      const name = token === '[' ? out.length : next(depth);
      if (name in out) throw new Error(`the name "${name}" is repeated`);
      out[name] = next(depth + 1);
    }
    at++;
    return out;
  }
  return next(0);
}

export const isObject = value => typeof value === 'object' && value !== null && Object.getPrototypeOf(value) === null;
export const numberText = value => value instanceof Digits ? value.text : typeof value === 'number' ? `${value}` : null;

// ---- scalars: each function returns null if the value does not fit ----

export function uvarint(bits) {
  const out = [];
  for (; bits > 127; bits >>= 7n) out.push(Number(bits & 127n) | 128);
  return [...out, Number(bits)];
}

export const varint = value => uvarint(BigInt(value) << 1n ^ BigInt(value) >> 63n);
const sized = data => [varint(data.length), data];

// Parse a date and a time of day in UTC. Date.parse would turn February 30 into a day in March.
function secondsOf(date, clockTime) {
  const text = `${date}T${clockTime}`, ms = Date.parse(`${text}Z`);
  return !Number.isNaN(ms) && new Date(ms).toISOString().startsWith(text) ? BigInt(ms / 1000) : null;
}

export function timeOf({logical}, text) {
  if (logical === 'date') {
    const seconds = /^\d{4}-\d\d-\d\d$/.test(text) ? secondsOf(text, '00:00:00') : null;
    return seconds && seconds / 86400n;
  }

  const [, kind, unit] = TIME_TYPE.exec(logical) ?? [], digits = {millis: 3, micros: 6, nanos: 9}[unit];
  const [, date, clockTime, fraction = '', zone, sign, hours = 0, minutes = 0] =
    /^(?:(\d{4}-\d\d-\d\d)T)?(\d\d:\d\d:\d\d)(?:\.(\d{1,30}))?(Z|([+-])([01]\d|2[0-3])(?::?([0-5]\d))?)?$/.exec(text) ?? [];
  if (!kind || !clockTime || !date !== (kind === 'time') || !zone === (kind === 'timestamp') || /[^0]/.test(fraction.slice(digits))) return null;

  const seconds = secondsOf(date ?? '1970-01-01', clockTime), offset = BigInt((sign === '-' ? -60 : 60) * (60 * hours + Number(minutes)));
  return seconds === null ? null : (seconds - offset) * 10n ** BigInt(digits) + BigInt(fraction.slice(0, digits).padEnd(digits, '0'));
}

function integerOf(schema, value) {
  const text = numberText(value);
  const number = typeof value === 'string' ? timeOf(schema, value) : /^-?\d{1,20}$/.test(text) ? BigInt(text) : null;
  return number !== null && BigInt.asIntN(schema.type === 'int' ? 32 : 64, number) === number ? [varint(number)] : null;
}

function realOf({type}, value) {
  const isWord = ['NaN', 'Infinity', '-Infinity'].includes(value), view = new DataView(new ArrayBuffer(type === 'float' ? 4 : 8));
  const number = isWord || typeof value === 'number' ? Number(value) : Number(numberText(value) ?? NaN);
  if (!isWord && !Number.isFinite(type === 'float' ? Math.fround(number) : number)) return null;

  view[type === 'float' ? 'setFloat32' : 'setFloat64'](0, number, true);
  return [new Uint8Array(view.buffer)];
}

function decimalOf({scale, precision, size = 1}, value) {
  const [, whole, fraction = ''] = /^(-?\d{1,160})(?:\.(\d*))?$/.exec(typeof value === 'string' ? value : numberText(value)) ?? [];
  if (!whole || scale < 0 || scale > SCALE_MAX || size > 1000 || /[^0]/.test(fraction.slice(scale))) return null;

  const number = BigInt(whole + fraction.slice(0, scale).padEnd(scale, '0'));
  if (precision > 0 && `${number}`.replace('-', '').length > precision) return null;

  let length = Math.max(1, size);
  while (BigInt.asIntN(8 * length, number) !== number) length++;
  return unhex(BigInt.asUintN(8 * length, number).toString(16).padStart(2 * length, '0'));
}

function durationOf(value) {
  const parts = [value.months, value.days, value.milliseconds], view = new DataView(new ArrayBuffer(12));
  if (Object.keys(value).length !== 3 || parts.some(part => typeof part !== 'number' || part >>> 0 !== part)) return null;

  parts.forEach((part, i) => view.setUint32(4 * i, part, true));
  return new Uint8Array(view.buffer);
}

// In a default, each character is one byte.
function binaryOf(schema, value, isDefault) {
  const latin1 = text => Uint8Array.from(text, character => character.charCodeAt(0));
  if (isDefault) return typeof value === 'string' && !/[^\0-\xff]/.test(value) ? latin1(value) : null;

  if (schema.logical === 'decimal') return decimalOf(schema, value);
  if (schema.logical === 'duration' && isObject(value)) return durationOf(value);
  if (typeof value !== 'string') return null;
  if (schema.logical === 'uuid' && /^[\da-f]{8}(-[\da-f]{4}){4}[\da-f]{8}$/i.test(value)) return unhex(value.replaceAll('-', ''));
  return value.length % 4 === 0 && /^[A-Za-z\d+/]*={0,2}$/.test(value) ? latin1(atob(value)) : null;
}

// @return arrays of bytes, or null
export function scalarOf(schema, value, isDefault, isRoot) {
  switch (schema.type) {
    case 'null': return value === null ? [] : null;
    case 'boolean': return typeof value === 'boolean' ? [[+value]] : null;
    case 'int': case 'long': return integerOf(schema, value);
    case 'float': case 'double': return realOf(schema, value);
    case 'string': return typeof value === 'string' && !/\p{Surrogate}/u.test(value) ? sized(new TextEncoder().encode(value)) : null;
    case 'enum': return schema.symbols.includes(value) ? [varint(schema.symbols.indexOf(value))] : null;
    case 'bytes': case 'fixed': break;
    default: return null;
  }

  // If the whole schema is "bytes", serializers write no length.
  const data = binaryOf(schema, value, isDefault);
  if (!data || data.length !== (schema.size ?? data.length)) return null;
  return schema.type === 'fixed' || isRoot ? [data] : sized(data);
}

// ---- records, collections and unions ----

const nameOf = schema => schema.name ?? schema.type;
const contains = (schema, value) => Array.isArray(value) ? schema.type === 'array' : isObject(value) && (schema.type === 'map' || !!schema.fields);

// The order in which branches are tried for a scalar. Floating point rounds numbers, and bytes take "test" for Base64.
function rankOf({type, logical}) {
  if (type === 'float' || (['bytes', 'fixed'].includes(type) && !logical)) return 2;
  return type === 'double' ? 1 : 0;
}

export class Encoder {
  constructor() { having(this, {parts: [], length: 0, steps: 0, path: []}); }

  refuse(reason) {
    const path = this.path.filter(name => name !== null).slice(0, 12).join('.');
    throw new Error(path ? `field ${path}: ${reason}` : reason);
  }

  mismatch(schema, value) {
    const found = numberText(value) ?? JSON.stringify(value), isBinary = ['bytes', 'fixed'].includes(schema.type) && !schema.logical;
    const expected = schema.branches?.map(nameOf).slice(0, 8).join(' or ') ?? (schema.logical || nameOf(schema));
    const hint = isBinary ? ' (in Base64)' : schema.symbols ? ` (${schema.symbols.slice(0, 8).join(', ')}${schema.symbols.length > 8 ? ', …' : ''})` : '';
    this.refuse(`${found.length > 48 ? 'the value' : found} does not fit the type ${expected}${hint}`);
  }

  write(...parts) {
    this.parts.push(...parts);
    this.length += sum(parts, part => part.length);
  }

  record(schema, object, isDefault) {
    // A misspelled name must not turn into the default.
    schema.fieldNames ??= new Set(schema.fields.map(([name]) => name));
    const unknown = Object.keys(object).find(name => !schema.fieldNames.has(name));
    if (unknown !== undefined) this.refuse(`${schema.name} has no field "${unknown}"`);

    for (const [name, type, otherwise] of schema.fields) {
      this.value(type, name, name in object ? object[name] : otherwise, isDefault || !(name in object));
    }
  }

  collection(schema, value, isDefault) {
    const entries = Object.entries(value);
    if (entries.length) this.write(varint(entries.length));

    for (const [name, item] of entries) {
      if (schema.type === 'map') this.write(...sized(new TextEncoder().encode(name)));
      this.value(schema.items, name, item, isDefault);
    }
    this.write([0]);
  }

  union(schema, value, isDefault) {
    const {branches} = schema, names = isObject(value) && !isDefault ? Object.keys(value) : [];
    const take = (branch, inner) => {
      this.write(varint(branches.indexOf(branch)));
      this.value(branch, null, inner, isDefault);
    };
    this.steps += branches.length;

    // An optional value is shown without a name, so the one member may also be a key or a field of it.
    const named = names.length === 1 && branches.find(branch => nameOf(branch) === names[0]);
    const mayBeContent = named && (['null', 'map'].includes(named.type) || named.fields?.some(([name]) => name === names[0]));
    if (named && (isChoice(branches) || !mayBeContent)) return take(named, value[names[0]]);

    // Records are not tried one after the other: two events often have the same fields.
    const containers = branches.filter(branch => contains(branch, value));
    if (containers.length > 1 && !isDefault) this.refuse(`name the branch of the union, such as {"${nameOf(containers[0])}": ...}`);

    const ranked = isDefault ? branches : [...branches].sort((x, y) => rankOf(x) - rankOf(y));
    const branch = containers[0] ?? ranked.find(one => scalarOf(one, value, isDefault));
    if (branch) return take(branch, value);
    return this.mismatch(isChoice(branches) ? schema : branches.find(({type}) => type !== 'null') ?? schema, value);
  }

  value(schema, name, value, isDefault) {
    checkDepth(this.path.push(name));
    if (++this.steps > STEPS_MAX || this.length > BYTES_MAX) this.refuse('the data exceeds a million values or 8 MiB');
    if (value === undefined) this.refuse('it is missing, and has no default');

    if (schema.type === 'union') this.union(schema, value, isDefault);
    else if (!contains(schema, value)) this.write(...scalarOf(schema, value, isDefault, this.path.length === 1) ?? this.mismatch(schema, value));
    else if (schema.fields) this.record(schema, value, isDefault);
    else this.collection(schema, value, isDefault);
    this.path.pop();
  }
}

export function concat(parts) {
  const data = new Uint8Array(sum(parts, part => part.length));
  let at = 0;
  for (const part of parts) {
    data.set(part, at);
    at += part.length;
  }
  return data;
}

function avroOf(root, value) {
  const encoder = new Encoder();
  encoder.value(root, null, value, false);
  return concat(encoder.parts);
}

// `part` is "key" or "value", and `write(value, text)` encodes it. `isString(text)` says whether a key such as order-17
// or 17 is a string without its quotes. @return a zero, the schema id, and the encoded text
function encodeText(part, id, text, write, isString) {
  const attempt = (what, run) => {
    try {
      return run();
    } catch (error) {
      if (part === 'key' && !/^\s*["{[]/.test(text) && isString?.(text)) return null;
      throw new Error(`The ${part} ${what}: ${error.message}`);
    }
  };

  const parsed = attempt('is not JSON', () => [parseJson(text)]);
  const data = (parsed && attempt(`does not fit schema ${id}`, () => write(parsed[0], text))) ?? write(text);
  return concat([unhex(id.toString(16).padStart(10, '0')), data]);
}

// ---- the schemas of a topic ----

// The outline of a value, for the empty form.
function exampleOf(root) {
  const sketch = schema => schema.branches?.slice(0, 4).map(sketch).join(' | ') ?? schema.symbols?.slice(0, 4).join(' | ') ?? (schema.logical || nameOf(schema));
  const fields = root.fields?.slice(0, 50).map(([name, type]) => `${JSON.stringify(name)}: ${sketch(type)}`);
  return visible(fields ? `{${fields.join(',\n ')}}` : sketch(root));
}

// `schemas` are the texts of a schema and of its references. @return {example, encode(text)}
export function avroEncoder(part, id, schemas) {
  const root = avroSchema(schemas, parseJson), isString = text => scalarOf(root.branches?.at(-1) ?? root, text);
  return {example: exampleOf(root), encode: text => encodeText(part, id, text, value => avroOf(root, value), isString)};
}

// @return [{label, example, encode(text)}]. Protobuf has one for the message `indexes`, and then for each one of the file.
export async function encodersOf(part, {id, indexes}, decoder) {
  const {type, schemas, protobuf} = await decoder.schema(id), label = `${FORMAT_NAMES[type]}, schema ${id}`;
  if (type === 'AVRO') return [{label, ...avroEncoder(part, id, schemas)}];

  // The text is stored, so that numbers keep their digits. fitting.js validates it.
  const compact = (_, text) => new TextEncoder().encode(text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[^\s"]+/g).join(''));
  if (!protobuf) return [{label, encode: text => encodeText(part, id, text, compact)}];
  if (!protobuf.root?.nested.length) throw new Error(`the registry sends no descriptor of a message for schema ${id}`);

  const {messageEncoder} = await loadModule('protobuf_encode'), paths = protobuf.root.nested.slice(0, 50).map((_, i) => [i]);
  return [indexes ?? [0], ...paths].map(path => messageEncoder(protobuf, path))
    .map(({name, example, encode}) => ({label: `${label}, ${name}`, example, encode: text => encodeText(part, id, text, encode)}));
}

// The last records of some partitions, newest first. A user who may only write gets none.
async function recentRecords(topic, closed) {
  const {partitions} = await loadTopic(topic, closed), filled = partitions.filter(p => p.end > p.start).slice(0, RECENT_PARTITIONS);
  const results = await Promise.allSettled(filled.map(p =>
    ask('records', {topic, partition: p.id, from: Math.max(p.start, p.end - RECENT_RECORDS), limit: RECENT_RECORDS}, closed)));
  return results.flatMap(result => result.value?.records ?? []).sort((x, y) => y[1] - x[1] || y[0] - x[0]);
}

// An outside registry is not asked for subjects, and a subject need not be named after its topic. So records are the
// other source of an id. @return {id, indexes, source}, {problem}, or null if there is no schema
async function schemaOfRecords(records, column, decoder) {
  for (const part of records.map(record => record[column]).filter(Boolean)) {
    const {id, indexes, reason, lacksRegistry} = await decoder.decode(previewBytes(part), {length: part[0], isPreview: true});
    if (id) return {id, indexes, source: 'the newest record that has one'};
    if (reason) return lacksRegistry || column === KEY ? null : {problem: reason}; // integer keys often look like ids
  }
  return null;
}

// @return {key, value}. Each is null without a schema, or else {about: a sentence, encoders: as encodersOf}.
// With encoders it also has `latest`, the result of askSubjects, and isRecent(id): whether a recent record has that schema.
export async function topicSchemas(topic, closed) {
  const decoder = new Decoder(topic, closed);
  let recent;

  async function find(part, column) {
    const subject = `${topic}-${part}`, latest = await askSubjects({topic, subject}, closed);
    const records = () => recent ??= recentRecords(topic, closed), sample = async () => schemaOfRecords(await records(), column, decoder);
    const isRecent = async id => id > 0 && (await records()).some(record => record[column] && idOf(previewBytes(record[column])) === id);
    const found = latest.reason ? await sample() : {id: latest.id, source: `version ${latest.version} of ${subject}`};
    if (!found) return null;
    if (found.problem) throw new Error(found.problem);

    // Only records say which message of a Protobuf schema the topic has.
    const {type} = await decoder.schema(found.id), newest = type === 'PROTOBUF' && await sample().catch(() => null);
    const encoders = await encodersOf(part, newest?.id === found.id ? newest : found, decoder);
    const caveat = type === 'JSON' && latest.reason ? ' The console cannot validate it.' : '';
    return {encoders, latest, isRecent, about: `Write the ${part} as JSON. It is sent as ${FORMAT_NAMES[type]} with schema ${found.id}, from ${found.source}.${caveat}`};
  }

  const [key, value] = await Promise.all([['key', KEY], ['value', VALUE]].map(([part, column]) =>
    find(part, column).catch(error => ({encoders: [], about: `The ${part}s may have a schema, but it is not available. ${capital(error.message)}.`}))));
  return {key, value};
}
