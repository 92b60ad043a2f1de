// Decodes keys and values that have a schema id, to the JSON that `streamit consume` prints. This module is loaded
// on its first use.
//
//     byte 0: zero     bytes 1-4: the schema id, big-endian     then Avro, JSON or Protobuf
//
// Records and schemas are untrusted. The decoders write text, so no name becomes a property, and long numbers keep
// their digits. Every value adds to that text, so its limit also bounds the time.

export const DEPTH_MAX = 200;
export const FORMAT_NAMES = {AVRO: 'Avro', JSON: 'JSON', PROTOBUF: 'Protobuf'};
const NAME_MAX = 1000;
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

export const viewOf = data => new DataView(data.buffer, data.byteOffset, data.length);

export function base64(data) {
  let text = '';
  for (let at = 0; at < data.length; at += 4096) text += String.fromCharCode(...data.subarray(at, at + 4096));
  return btoa(text);
}

// A big-endian integer with a sign.
const signed = data => BigInt.asIntN(8 * data.length, data.reduce((n, byte) => n << 8n | BigInt(byte), 0n));

export const unzigzag = bits => bits >> 1n ^ -(bits & 1n);

export function checkDepth(depth) {
  if (depth > DEPTH_MAX) throw new Error(`the data is nested more than ${DEPTH_MAX} levels deep`);
}

// The input or the room for the output has ended. A preview shows what was decoded until then.
export class Truncated extends Error {}

export class Input {
  constructor(data) { having(this, {data, at: 0}); }

  get left() { return this.data.length - this.at; }

  take(length) {
    if (length < 0) throw new Error('a length is negative');
    if (length > this.left) throw new Truncated('the data ends too early');
    return this.data.subarray(this.at, this.at += Number(length));
  }

  varint() {
    if (this.data[this.at] < 128) return BigInt(this.data[this.at++]);

    let value = 0n;
    for (let shift = 0n; shift < 64n; shift += 7n) {
      const byte = this.take(1)[0];
      value |= BigInt(byte & 127) << shift;
      if (byte < 128 && value >> 64n === 0n) return value;
    }
    throw new Error('a number has more than 64 bits');
  }

  zigzag() { return unzigzag(this.varint()); }
}

class Output {
  constructor(limit) { having(this, {limit, text: ''}); }

  write(text) {
    this.text += text;
    if (this.text.length > this.limit) throw new Truncated(`the JSON has more than ${count(this.limit)} characters`);
  }
}

// ---- Avro's logical types: a value that does not fit is shown as the underlying type ----

const DAY_S = 86400n, DECIMAL_BYTES_MAX = 64;
export const SCALE_MAX = 159, TIME_TYPE = /^(time(?!-nanos)|timestamp|local-timestamp)-(millis|micros|nanos)$/;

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
export function avroSchema(texts, parseJson = JSON.parse) {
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
    const out = {type, logical, scale: Number.isInteger(schema?.scale) ? schema.scale : 0, precision: schema?.precision};
    if (AVRO_PRIMITIVES.includes(type)) return out;
    if (type === 'array') return {type, items: parse(schema.items, space, depth + 1)};
    if (type === 'map') return {type, items: parse(schema.values, space, depth + 1)};
    if (!['record', 'error', 'enum', 'fixed'].includes(type)) {
      uses.push({names: [fullName(type, space), type]});
      return uses.at(-1);
    }

    const name = fullName(schema.name, schema.namespace ?? space);
    out.name = name;
    if (type === 'enum') {
      out.symbols = listOf(schema.symbols).map(nameOf);
    } else if (type === 'fixed') {
      if (!Number.isInteger(schema.size)) throw new Error(`${name} has no size`);
      out.size = schema.size;
    } else {
      const inner = name.substring(0, name.lastIndexOf('.'));
      out.fields = listOf(schema.fields).map(field => [nameOf(field?.name), parse(field.type, inner, depth + 1), field.default]);
    }

    if (!named.has(name)) named.set(name, out);
    return out;
  }

  // A name may be defined in a later text, so names are resolved at the end.
  const [root] = texts.map(text => parse(parseJson(text), '', 0));
  for (const use of uses) {
    const name = use.names.find(one => named.has(one));
    if (!name) throw new Error(`the type ${use.names[0]} is not defined`);
    having(use, named.get(name));
  }
  return root;
}

// The shortest text that gives the same number. JSON has no NaN or Infinity, so they become strings.
export function floatText(value, isSingle) {
  if (!Number.isFinite(value)) return `"${value}"`;
  if (Object.is(value, -0)) return '-0.0';

  // Other readers would take a long row of digits for an integer that is too large.
  const text = number => Math.abs(number) >= 1e15 ? number.toExponential() : `${number}`;
  for (let digits = 1; isSingle && digits <= 9; digits++) {
    const rounded = Number(value.toPrecision(digits));
    if (Math.fround(rounded) === value) return text(rounded);
  }
  return text(value);
}

export function stringText(data) {
  const text = utf8(data);
  if (text === null) throw new Error('a string is not UTF-8');
  return JSON.stringify(text);
}

const avroString = input => stringText(input.take(input.zigzag()));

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

// The branch is named if there are several besides null.
export const isChoice = branches => branches.length > 2 || branches.filter(({type}) => type !== 'null').length > 1;

function avroUnion({branches}, input, out, depth) {
  const branch = avroChoice(branches, input.zigzag(), 'a union');
  const isNamed = isChoice(branches) && branch.type !== 'null';

  if (isNamed) out.write(`{${JSON.stringify(branch.name ?? branch.type)}:`);
  avroValue(branch, input, out, depth + 1);
  if (isNamed) out.write('}');
}

function avroValue(schema, input, out, depth) {
  checkDepth(depth);

  switch (schema.type) {
    case 'null': return out.write('null');
    case 'boolean': return out.write(avroChoice(['false', 'true'], input.take(1)[0], 'a boolean'));
    case 'int': case 'long': return out.write(logicalInteger(schema, input.zigzag()));
    case 'float': return out.write(floatText(viewOf(input.take(4)).getFloat32(0, true), true));
    case 'double': return out.write(floatText(viewOf(input.take(8)).getFloat64(0, true), false));
    case 'string': return out.write(avroString(input));
    case 'bytes': case 'fixed': return out.write(logicalBytes(schema, input.take(schema.size ?? input.zigzag())));
    case 'enum': return out.write(JSON.stringify(avroChoice(schema.symbols, input.zigzag(), 'an enum')));
    case 'union': return avroUnion(schema, input, out, depth);
    case 'array': case 'map': return avroItems(schema, input, out, depth);
  }

  out.write('{');
  schema.fields.forEach(([name, type], i) => {
    out.write(`${i ? ',' : ''}${JSON.stringify(name)}:`);
    avroValue(type, input, out, depth + 1);
  });
  return out.write('}');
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
// @return {text}, for Protobuf with {indexes, message}
function decodePayload(schema, data, isWhole, isPreview) {
  const input = new Input(data), out = new Output(isPreview ? PREVIEW_MAX : DECODED_MAX);

  try {
    if (schema.type === 'JSON') {
      jsonValue(data, out, isWhole);
    } else if (schema.type === 'PROTOBUF') {
      schema.protobuf.decode(input, out, isWhole);
    } else if (schema.root.type === 'bytes') {
      out.write(logicalBytes(schema.root, data)); // serializers write no length for this schema
    } else {
      avroValue(schema.root, input, out, 0);
      if (input.left || !isWhole) throw new Error('there are bytes after the end of the data');
    }
  } catch (error) {
    const isShortened = isPreview && (!isWhole || out.text.length > out.limit);
    if (!isShortened || !(error instanceof Truncated)) throw error;
    isWhole = false;
  }
  return {text: isWhole ? out.text : `${out.text}…`, indexes: out.indexes, message: out.message};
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

    const {type, schemas} = response, module = type === 'PROTOBUF' && await loadModule('protobuf');
    try {
      return module ? {type, protobuf: new module.ProtobufSchema(schemas)} : {type, schemas, root: avroSchema(schemas)};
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

  // `data` is the start of `length` bytes.
  // @return {text, format, id, caveat, indexes, message}, {reason, lacksRegistry}, or {} if there is nothing to decode
  async decode(data, {length = data.length, isInteger, isPreview}) {
    if (isInteger) {
      if ([1, 2, 4, 8].includes(length)) return {text: `${signed(data)}`, format: 'integer'};
      return {reason: `Not decoded: an integer has 1, 2, 4 or 8 bytes, not ${count(length)}`};
    }

    const id = schemaId(data);
    if (!id) return {};

    try {
      const schema = await this.schema(id), name = FORMAT_NAMES[schema.type];
      const decoded = decodePayload(schema, data.subarray(5), data.length === length, isPreview);
      const caveat = schema.protobuf?.root === null ? 'The registry sends no descriptor, so fields have numbers and guessed types' : null;
      return {...decoded, id, caveat, format: `${name}, schema ${id}`};
    } catch (error) {
      return {reason: `Not decoded with schema ${id}: ${error.message}`, lacksRegistry: !!this.unconfigured};
    }
  }
}
