// Decodes keys and values that have a schema id, to the JSON that `streamit consume` prints. This module is loaded
// on its first use.
//
//     byte 0: zero     bytes 1-4: the schema id, big-endian     then Avro, JSON or Protobuf
//
// Records and schemas are untrusted. The decoders write text, so no name becomes a property, and long numbers keep
// their digits. Every value adds to that text, so its limit also bounds the time.

const DEPTH_MAX = 200, NAME_MAX = 1000, FIELDS_MAX = 200000 /* of a Protobuf record */;
const DECODED_MAX = 4 << 20, PREVIEW_MAX = 1000; // characters
const SCHEMAS_MAX = 100 /* of a list of records */, SCHEMA_WAIT_MS = 15000, SCHEMA_RETRY_MS = 5000;

const strictUtf8 = new TextDecoder('utf-8', {fatal: true, ignoreBOM: true});
export function utf8(data) {
  try {
    return strictUtf8.decode(data);
  } catch {
    return null;
  }
}

const viewOf = data => new DataView(data.buffer, data.byteOffset, data.length);

function base64(data) {
  let text = '';
  for (let at = 0; at < data.length; at += 4096) text += String.fromCharCode(...data.subarray(at, at + 4096));
  return btoa(text);
}

// A big-endian integer with a sign.
const signed = data => BigInt.asIntN(8 * data.length, data.reduce((n, byte) => n << 8n | BigInt(byte), 0n));

// The input or the room for the output has ended. A preview shows what was decoded until then.
class Truncated extends Error {}

class Input {
  constructor(data) { having(this, {data, at: 0}); }

  get left() { return this.data.length - this.at; }

  take(length) {
    if (length < 0) throw new Error('a length is negative');
    if (length > this.left) throw new Truncated('the data ends too early');
    return this.data.subarray(this.at, this.at += Number(length));
  }

  varint() {
    let value = 0n;
    for (let shift = 0n; shift < 64n; shift += 7n) {
      const byte = this.take(1)[0];
      value |= BigInt(byte & 127) << shift;
      if (byte < 128 && value >> 64n === 0n) return value;
    }
    throw new Error('a number has more than 64 bits');
  }

  zigzag() {
    const value = this.varint();
    return value >> 1n ^ -(value & 1n);
  }
}

class Output {
  constructor(limit) { having(this, {limit, text: '', fields: 0}); }

  write(text) {
    this.text += text;
    if (this.text.length > this.limit) throw new Truncated(`the JSON has more than ${count(this.limit)} characters`);
  }
}

// ---- Avro's logical types: a value that does not fit is shown as the underlying type ----

const DAY_S = 86400n, DECIMAL_BYTES_MAX = 64, SCALE_MAX = 159;
const TIME_TYPE = /^(time(?!-nanos)|timestamp|local-timestamp)-(millis|micros|nanos)$/;

// @return 2026-12-18T10:00:00, or null unless the year has four digits
function isoTime(seconds) {
  const fits = seconds >= -30610224000 && seconds <= 253402300799;
  return fits ? new Date(Number(seconds) * 1000).toISOString().slice(0, 19) : null;
}

function logicalInteger({logical}, value) {
  const date = logical === 'date' && isoTime(value * DAY_S);
  if (date) return `"${date.slice(0, 10)}"`;

  const [, kind, unit] = TIME_TYPE.exec(logical) ?? [];
  if (!kind) return `${value}`;

  const digits = {millis: 3, micros: 6, nanos: 9}[unit], perSecond = 10n ** BigInt(digits);
  const fraction = (value % perSecond + perSecond) % perSecond, seconds = (value - fraction) / perSecond;
  const whole = isoTime(seconds), hasDate = kind !== 'time';
  const fits = hasDate ? whole !== null : seconds >= 0 && seconds < DAY_S;
  if (!fits) return `${value}`;

  const zone = kind === 'timestamp' ? 'Z' : '';
  return `"${hasDate ? whole : whole.slice(11)}.${`${fraction}`.padStart(digits, '0')}${zone}"`;
}

function logicalBytes({logical, scale}, data) {
  const fitsDecimal = data.length > 0 && data.length <= DECIMAL_BYTES_MAX && scale >= 0 && scale <= SCALE_MAX;
  if (logical === 'decimal' && fitsDecimal) {
    const value = signed(data), digits = `${value < 0 ? -value : value}`.padStart(scale + 1, '0');
    return `"${value < 0 ? '-' : ''}${scale ? `${digits.slice(0, -scale)}.${digits.slice(-scale)}` : digits}"`;
  }
  if (logical === 'uuid' && data.length === 16) {
    return `"${hex(data, '').replace(/(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-')}"`;
  }
  if (logical === 'duration' && data.length === 12) {
    const [months, days, milliseconds] = [0, 4, 8].map(at => viewOf(data).getUint32(at, true));
    return JSON.stringify({months, days, milliseconds});
  }
  return `"${base64(data)}"`;
}

// ---- Avro ----

const AVRO_PRIMITIVES = ['null', 'boolean', 'int', 'long', 'float', 'double', 'bytes', 'string'];

// Parse a schema and those that it references. @return the first, as a graph of {type, ...}
function avroSchema(texts) {
  const named = new Map(), uses = [];
  const nameOf = name => {
    if (typeof name !== 'string' || name.length > NAME_MAX) throw new Error('a name is missing or too long');
    return name;
  };
  const listOf = list => {
    if (!Array.isArray(list)) throw new Error('fields or symbols are missing');
    return list;
  };
  const fullName = (name, space) => nameOf(name).includes('.') || !space ? name : `${nameOf(space)}.${name}`;

  function parse(schema, space, depth) {
    if (depth > DEPTH_MAX) throw new Error(`it is nested more than ${DEPTH_MAX} levels deep`);
    if (Array.isArray(schema)) {
      // It would take time without adding to the output.
      if (schema.some(Array.isArray)) throw new Error('a union contains a union');
      return {type: 'union', branches: schema.map(one => parse(one, space, depth + 1))};
    }

    const type = schema?.type ?? schema;
    const logical = typeof schema?.logicalType === 'string' ? schema.logicalType : '';
    const out = {type, logical, scale: Number.isInteger(schema?.scale) ? schema.scale : 0};
    if (AVRO_PRIMITIVES.includes(type)) return out;
    if (type === 'array') return {type, items: parse(schema.items, space, depth + 1)};
    if (type === 'map') return {type, items: parse(schema.values, space, depth + 1)};
    if (!['record', 'error', 'enum', 'fixed'].includes(type)) {
      uses.push({names: [fullName(type, space), type]});
      return uses.at(-1);
    }

    const name = fullName(schema.name, schema.namespace ?? space);
    if (type === 'enum') {
      out.symbols = listOf(schema.symbols).map(nameOf);
    } else if (type === 'fixed') {
      if (!Number.isInteger(schema.size)) throw new Error(`${name} has no size`);
      out.size = schema.size;
    } else {
      const inner = name.substring(0, name.lastIndexOf('.'));
      out.fields = listOf(schema.fields).map(field => [nameOf(field?.name), parse(field.type, inner, depth + 1)]);
    }

    if (!named.has(name)) named.set(name, out);
    return out;
  }

  // A name may be defined in a later text, so names are resolved at the end.
  const [root] = texts.map(text => parse(JSON.parse(text), '', 0));
  for (const use of uses) {
    const name = use.names.find(one => named.has(one));
    if (!name) throw new Error(`the type ${use.names[0]} is not defined`);
    having(use, named.get(name));
  }
  return root;
}

// The shortest text that gives the same number. JSON has no NaN or Infinity, so they become strings.
function floatText(value, isSingle) {
  if (!Number.isFinite(value)) return `"${value}"`;

  for (let digits = 1; isSingle && digits <= 9; digits++) {
    const rounded = Number(value.toPrecision(digits));
    if (Math.fround(rounded) === value) return `${rounded}`;
  }
  return `${value}`;
}

function avroString(input) {
  const text = utf8(input.take(input.zigzag()));
  if (text === null) throw new Error('a string is not UTF-8');
  return JSON.stringify(text);
}

function avroChoice(list, index, what) {
  if (index < 0 || index >= list.length) throw new Error(`${what} has the invalid value ${index}`);
  return list[Number(index)];
}

// The items of an array or a map come in blocks. After a negative count comes the size of the block.
function avroItems(schema, input, out, depth) {
  const isMap = schema.type === 'map';
  let comma = '';

  out.write(isMap ? '{' : '[');
  for (let items = input.zigzag(); items !== 0n; items = input.zigzag()) {
    if (items < 0) input.zigzag();
    for (let left = Math.abs(Number(items)); left > 0; left--) {
      out.write(isMap ? `${comma}${avroString(input)}:` : comma);
      avroValue(schema.items, input, out, depth + 1);
      comma = ',';
    }
  }
  out.write(isMap ? '}' : ']');
}

function avroValue(schema, input, out, depth) {
  if (depth > DEPTH_MAX) throw new Error(`the data is nested more than ${DEPTH_MAX} levels deep`);

  switch (schema.type) {
    case 'null': return out.write('null');
    case 'boolean': return out.write(avroChoice(['false', 'true'], input.take(1)[0], 'a boolean'));
    case 'int': case 'long': return out.write(logicalInteger(schema, input.zigzag()));
    case 'float': return out.write(floatText(viewOf(input.take(4)).getFloat32(0, true), true));
    case 'double': return out.write(floatText(viewOf(input.take(8)).getFloat64(0, true), false));
    case 'string': return out.write(avroString(input));
    case 'bytes': case 'fixed': return out.write(logicalBytes(schema, input.take(schema.size ?? input.zigzag())));
    case 'enum': return out.write(JSON.stringify(avroChoice(schema.symbols, input.zigzag(), 'an enum')));
    case 'union': return avroValue(avroChoice(schema.branches, input.zigzag(), 'a union'), input, out, depth + 1);
    case 'array': case 'map': return avroItems(schema, input, out, depth);
  }

  out.write('{');
  schema.fields.forEach(([name, type], i) => {
    out.write(`${i ? ',' : ''}${JSON.stringify(name)}:`);
    avroValue(type, input, out, depth + 1);
  });
  return out.write('}');
}

// ---- Protobuf ----

// Add the fields of a message to a map from their numbers to lists of JSON values and byte arrays.
function protobufRead(input, fields, out) {
  // Only the schema says whether fixed bits are an integer or a floating-point number.
  const fixed = length => `"0x${hex([...input.take(length)].reverse(), '')}"`;
  const readers = {
    0: () => BigInt.asIntN(64, input.varint()),
    1: () => fixed(8),
    2: () => input.take(input.varint()),
    5: () => fixed(4),
  };

  while (input.left) {
    if (++out.fields > FIELDS_MAX) throw new Error(`the message has more than ${count(FIELDS_MAX)} fields`);

    const tag = input.varint(), number = Number(tag >> 3n), read = readers[tag & 7n];
    if (!read || number === 0 || number >= 2 ** 29) throw new Error('a field has an invalid tag');

    const value = read();
    if (!fields.has(number)) fields.set(number, []);
    fields.get(number).push(value);
  }
}

// Without the schema, bytes may be a string, a message or neither. The first that fits is shown.
function protobufBytes(data, out, depth) {
  const text = utf8(data), fields = new Map();
  const isText = text !== null && !/[\0-\x08\x0b\x0c\x0e-\x1f]/.test(text);

  // The tags of field 1 look like a tab or a newline, with which text seldom begins.
  if (isText && !/^[\t\n\r]/.test(text)) return out.write(JSON.stringify(text));

  try {
    protobufRead(new Input(data), fields, out);
  } catch (error) {
    if (out.fields > FIELDS_MAX) throw error;
    return out.write(JSON.stringify(isText ? text : {base64: base64(data)}));
  }
  return protobufWrite(fields, out, depth + 1);
}

function protobufWrite(fields, out, depth) {
  if (depth > DEPTH_MAX) throw new Error(`the data is nested more than ${DEPTH_MAX} levels deep`);

  out.write('{');
  [...fields].sort(([a], [b]) => a - b).forEach(([number, values], i) => {
    const repeats = values.length > 1;
    out.write(`${i ? ',' : ''}"${number}":${repeats ? '[' : ''}`);
    values.forEach((value, k) => {
      if (k) out.write(',');
      if (value instanceof Uint8Array) protobufBytes(value, out, depth);
      else out.write(`${value}`);
    });
    if (repeats) out.write(']');
  });
  out.write('}');
}

function protobufValue(input, out, isWhole) {
  // A list of indexes says which message of the schema this is.
  const indexes = input.zigzag(), fields = new Map();
  if (indexes < 0 || indexes > DEPTH_MAX) throw new Error('the message indexes are invalid');
  for (let i = 0; i < indexes; i++) input.zigzag();

  try {
    protobufRead(input, fields, out);
  } catch (error) {
    if (isWhole || !(error instanceof Truncated)) throw error;
  }
  protobufWrite(fields, out, 0);
}

// ---- keys and values ----

// @return 0 if the data has no schema id. Registries count from 1.
const schemaId = data => data.length >= 5 && data[0] === 0 ? Math.max(0, viewOf(data).getInt32(1)) : 0;

function jsonValue(data, out, isWhole) {
  const text = isWhole ? utf8(data) : new TextDecoder().decode(data);
  out.write(text);

  try {
    if (isWhole) JSON.parse(text ?? '');
  } catch {
    throw new Error('the data is not JSON');
  }
}

// Decode what follows the schema id. `isWhole` is false if `data` is only the start of it. It throws the reason.
function decodePayload(schema, data, isWhole, isPreview) {
  const input = new Input(data), out = new Output(isPreview ? PREVIEW_MAX : DECODED_MAX);

  try {
    if (schema.type === 'JSON') {
      jsonValue(data, out, isWhole);
    } else if (schema.type === 'PROTOBUF') {
      protobufValue(input, out, isWhole);
    } else if (schema.root.type === 'bytes') {
      out.write(logicalBytes(schema.root, data)); // serializers write no length for this schema
    } else {
      avroValue(schema.root, input, out, 0);
      if (input.left || !isWhole) throw new Error('there are bytes after the end of the data');
    }
  } catch (error) {
    const isShortened = isPreview && (!isWhole || out.text.length > out.limit);
    if (!isShortened || !(error instanceof Truncated)) throw error;
    return `${out.text}…`;
  }
  return isWhole ? out.text : `${out.text}…`;
}

// Decodes the records of one list. It loads their schemas one at a time, until `closed` aborts.
export class Decoder {
  constructor(topic, closed) { having(this, {topic, closed, schemas: new Map(), queue: Promise.resolve()}); }

  async load(id) {
    const request = () => ask('schema', {topic: this.topic, id}, this.closed)
      .catch(error => ({reason: error.message, retry: error.status === 503}));

    // Binary data may only look as if it had schema ids. Without a registry, one request is enough for all.
    let response = this.unconfigured ?? await request();
    for (let pause = 20, waited = 0; response.retry && waited < SCHEMA_WAIT_MS; pause = Math.min(2 * pause, 500)) {
      await sleep(pause);
      waited += pause;
      response = await request();
    }
    if (response.configured === false) this.unconfigured = response;
    if (response.reason) throw new Error(response.reason);

    try {
      return {type: response.type, root: avroSchema(response.schemas)};
    } catch (error) {
      throw new Error(`the schema is invalid: ${error.message}`);
    }
  }

  schema(id) {
    if (!this.schemas.has(id)) {
      if (this.schemas.size >= SCHEMAS_MAX) throw new Error(`this list has more than ${SCHEMAS_MAX} schemas`);

      const loading = this.queue.then(() => this.load(id));
      this.schemas.set(id, loading);
      this.queue = loading.catch(() => setTimeout(() => this.schemas.delete(id), SCHEMA_RETRY_MS));
    }
    return this.schemas.get(id);
  }

  // `data` is the start of `length` bytes. @return {text, format}, {reason}, or {} if there is nothing to decode
  async decode(data, {length = data.length, isInteger, isPreview}) {
    if (isInteger) {
      if ([1, 2, 4, 8].includes(length)) return {text: `${signed(data)}`, format: 'integer'};
      return {reason: `Not decoded: an integer has 1, 2, 4 or 8 bytes, not ${count(length)}`};
    }

    const id = schemaId(data);
    if (!id) return {};

    try {
      const schema = await this.schema(id), name = {AVRO: 'Avro', JSON: 'JSON', PROTOBUF: 'Protobuf'}[schema.type];
      const text = decodePayload(schema, data.subarray(5), data.length === length, isPreview);
      return {text, format: `${name}, schema ${id}`};
    } catch (error) {
      return {reason: `Not decoded with schema ${id}: ${error.message}`};
    }
  }
}
