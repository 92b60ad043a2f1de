// Decodes Protobuf to its canonical JSON, like descriptors.c and protobuf.c in programs/cli/registry. Those files
// explain how the descriptors of a registry differ from those of protoc.

import {Input, Truncated, base64, checkDepth, floatText, stringText, unzigzag, utf8, viewOf} from './decode.js';

const FIELDS_MAX = 200000 /* of a record */, GROUP_DEPTH_MAX = 16, ITEMS_MAX = 50000, SCOPES_MAX = 32, NAME_MAX = 512;

// ---- the wire format ----

export const VARINT = 0, FIXED64 = 1, BYTES = 2, GROUP = 3, GROUP_END = 4, FIXED32 = 5;
const ABSENT = {wire: BYTES, bits: 0n, data: new Uint8Array()};

function readNumber(input, wire) {
  if (wire === VARINT) return input.varint();
  return wire === FIXED32 ? BigInt(viewOf(input.take(4)).getUint32(0, true)) : viewOf(input.take(8)).getBigUint64(0, true);
}

// @return {number, wire, bits, data}. `budget.fields` counts the calls.
function readField(input, budget, depth = 0) {
  if (++budget.fields > FIELDS_MAX) throw new Error(`the message has more than ${count(FIELDS_MAX)} fields`);

  const tag = Number(input.varint()), number = Math.floor(tag / 8), wire = tag % 8;
  const isMisplaced = depth > GROUP_DEPTH_MAX || (wire === GROUP_END && depth === 0);
  if (wire > FIXED32 || number === 0 || number >= 2 ** 29 || isMisplaced) throw new Error('a field has an invalid tag');

  const field = {number, wire, bits: 0n, data: ABSENT.data};
  if (wire === BYTES) {
    field.data = input.take(input.varint());
  } else if (wire === GROUP) {
    const start = input.at;
    let inner;
    do {
      field.data = input.data.subarray(start, input.at);
      inner = readField(input, budget, depth + 1);
    } while (inner.wire !== GROUP_END);
    if (inner.number !== number) throw new Error('a group has the wrong end');
  } else if (wire !== GROUP_END) {
    field.bits = readNumber(input, wire);
  }
  return field;
}

// A message that occurs several times is merged from these parts. Those of a preview may be cut off.
function readFields(parts, budget) {
  const fields = [];
  for (const {data, isCut} of parts) {
    try {
      for (const input = new Input(data); input.left;) fields.push(readField(input, budget));
    } catch (error) {
      if (!isCut || !(error instanceof Truncated)) throw error;
    }
  }
  return fields;
}

const allOf = (fields, number) => fields.filter(field => field.number === number);
const lastOf = (fields, number) => fields.findLast(field => field.number === number) ?? ABSENT;
const int32 = bits => Number(BigInt.asIntN(32, bits)), int64 = bits => BigInt.asIntN(64, bits);

// ---- schemas ----

// By FieldDescriptorProto.Type. A group counts as a message.
const KINDS = ['', 'double', 'float', 'int64', 'uint64', 'int32', 'fixed64', 'fixed32', 'bool', 'string', 'message', 'message',
  'bytes', 'uint32', 'enum', 'sfixed32', 'sfixed64', 'sint32', 'sint64'];
const WIRES = {double: FIXED64, fixed64: FIXED64, sfixed64: FIXED64, float: FIXED32, fixed32: FIXED32, sfixed32: FIXED32,
  '': BYTES, string: BYTES, bytes: BYTES, message: BYTES};
export const wireOf = kind => WIRES[kind] ?? VARINT;

// The name, the form of the JSON, and the fields, which are numbered from 1. A star means repeated.
const BUILTINS = [
  ['protobuf.Any', 'any', {'@type': 'string', value: 'bytes'}],
  ['protobuf.Timestamp', 'timestamp', {seconds: 'int64', nanos: 'int32'}],
  ['protobuf.Duration', 'duration', {seconds: 'int64', nanos: 'int32'}],
  ['protobuf.FieldMask', 'mask', {paths: '*string'}],
  ['protobuf.Empty', 'object', {}],
  ['protobuf.NullValue', 'null', {}],
  ['protobuf.Struct', 'wrapper', {fields: 'map<string, Value>'}],
  ['protobuf.ListValue', 'wrapper', {values: '*Value'}],
  ['protobuf.Value', 'wrapper', {null: 'NullValue', number: 'double', string: 'string', bool: 'bool', struct: 'Struct', list: 'ListValue'}],
  ...['Double', 'Float', 'Int64', 'UInt64', 'Int32', 'UInt32', 'Bool', 'String', 'Bytes']
    .map(name => [`protobuf.${name}Value`, 'wrapper', {value: name.toLowerCase()}]),
  ['type.Date', 'object', {year: 'int32', month: 'int32', day: 'int32'}],
  ['type.TimeOfDay', 'object', {hours: 'int32', minutes: 'int32', seconds: 'int32', nanos: 'int32'}],
  ['type.LatLng', 'object', {latitude: 'double', longitude: 'double'}],
  ['type.Money', 'object', {currencyCode: 'string', units: 'int64', nanos: 'int32'}]];

export const camelCase = text => text.replace(/_+([a-z]?)/g, (_, letter) => letter.toUpperCase());
const opened = part => readFields([part], {fields: 0});
const declare = types => Object.entries(types)
  .map(([name, type], i) => ({name, number: i + 1, kind: '', typeName: type.replace('*', ''), isRepeated: type[0] === '*'}));

function nameOf(fields, number) {
  const {data} = lastOf(fields, number);
  if (data.length > NAME_MAX) throw new Error('a name is too long');
  return utf8(data) ?? '';
}

// The numbers are those of FieldDescriptorProto and EnumValueDescriptorProto.
const describeField = fields => ({
  name: nameOf(fields, 10) || camelCase(nameOf(fields, 1)),
  number: int32(lastOf(fields, 3).bits),
  isRepeated: lastOf(fields, 4).bits === 3n,
  isRequired: lastOf(fields, 4).bits === 2n,
  isGroup: lastOf(fields, 5).bits === 10n,
  isPacked: allOf(opened(lastOf(fields, 8)), 2).at(-1)?.bits,
  kind: KINDS[lastOf(fields, 5).bits] ?? '',
  typeName: nameOf(fields, 6),
  isOptional: lastOf(fields, 17).bits !== 0n,
  oneof: allOf(fields, 9).at(-1)?.bits});
const describeValue = fields => ({name: nameOf(fields, 1), number: int32(lastOf(fields, 2).bits)});

export class ProtobufSchema {
  // `texts` are descriptors in Base64: the schema, then its imports. Without a descriptor, `root` is null.
  constructor(texts) {
    having(this, {types: new Map(), items: 0});
    for (const [name, form, types] of BUILTINS) {
      this.define(`.google.${name}`, form, declare(types).map(field => ({...field, oneof: form === 'wrapper' ? 0 : null})), form === 'object');
    }

    [this.root = null] = texts.map(text => /^[A-Za-z0-9+/]+=*$/.test(text) ? this.readFile(atob(text)) : null);
    this.types.forEach(type => this.link(type));
  }

  // The first definition of a name counts.
  define(name, form, declared, isProto3) {
    this.items += 1 + declared.length;
    if (this.items > ITEMS_MAX || name.length > NAME_MAX || name.split('.').length > SCOPES_MAX + 1) {
      throw new Error(`it exceeds ${count(ITEMS_MAX)} types and fields, ${SCOPES_MAX} levels or ${NAME_MAX} bytes in a name`);
    }

    if (!this.types.has(name)) this.types.set(name, {name, form, declared, isProto3, nested: []});
    return this.types.get(name);
  }

  readFile(binary) {
    const file = opened({data: Uint8Array.from(binary, letter => letter.charCodeAt(0))});
    const scope = nameOf(file, 2), messages = allOf(file, 4), enums = allOf(file, 5);
    return {nested: this.readTypes(scope && `.${scope}`, messages, enums, nameOf(file, 12) === 'proto3')};
  }

  // @return the messages
  readTypes(scope, messages, enums, isProto3) {
    const define = (fields, form, describe) => this.define(`${scope}.${nameOf(fields, 1)}`, form, allOf(fields, 2).map(opened).map(describe), isProto3);

    enums.forEach(part => define(opened(part), 'enum', describeValue));
    return messages.map(opened).map(fields => {
      const options = opened(lastOf(fields, 7)), isEntry = lastOf(options, 7).bits !== 0n;
      const type = define(fields, isEntry ? 'entry' : 'object', describeField);
      return having(type, {nested: this.readTypes(type.name, allOf(fields, 3), allOf(fields, 4), isProto3)});
    });
  }

  // Search from the innermost scope outwards.
  resolve(scope, name) {
    if (name[0] === '.') return this.types.get(name);
    return this.types.get(`${scope}.${name}`) ?? (scope ? this.resolve(scope.slice(0, scope.lastIndexOf('.')), name) : null);
  }

  link(type) {
    const slots = new Map(); // the lowest number in each oneof
    type.fields = new Map();

    for (const field of type.declared.sort((a, b) => a.number - b.number)) {
      if (field.oneof != null && !slots.has(field.oneof)) slots.set(field.oneof, field.number);
      field.slot = slots.get(field.oneof) ?? field.number;
      if (!type.fields.has(field.number)) type.fields.set(field.number, field);
      if (field.typeName) this.linkField(type.name, field);
    }

    // The scalars and enums that are zero when they are absent.
    const isImplicit = ({kind, isRepeated, isOptional, oneof}) => kind && kind !== 'message' && !isRepeated && !isOptional && oneof == null;
    type.implicit = type.isProto3 && type.form === 'object' ? [...type.fields.values()].filter(isImplicit) : [];
    return type;
  }

  linkField(scope, field) {
    if (KINDS.includes(field.typeName)) {
      field.kind = field.typeName;
      return;
    }

    const [, key, value] = /^map<(\w+), *([^<>]+)/.exec(field.typeName) ?? [];
    field.isRepeated ||= !!key;
    field.type = key ? this.link({name: scope, form: 'entry', declared: declare({key, value})}) : this.resolve(scope, field.typeName);
    if (!field.type) return;

    const {form, name} = field.type, lacksOption = !field.kind && name.toLowerCase() === `${scope}.${field.name}entry`.toLowerCase();
    field.kind = form === 'enum' || form === 'null' ? 'enum' : 'message';
    field.isMap = field.isRepeated && (form === 'entry' || lacksOption);
  }

  // `out` also gets the `indexes` of the message, and unless their path is empty, its name as `message`.
  decode(input, out, isWhole) {
    // A path of indexes selects a message of the schema. The empty path means the first one.
    const length = Number(input.zigzag());
    if (length < 0 || length > SCOPES_MAX) throw new Error('the message indexes are invalid');

    const indexes = length ? Array.from({length}, () => input.zigzag()) : [0];
    let type = this.root;
    for (const index of indexes) {
      type &&= type.nested[index];
      if (this.root && !type) throw new Error('the schema has no message with this index');
    }
    having(out, {indexes, message: length ? type?.name.slice(1) : null});
    new Printer(this.types, out).message(type, [{data: input.take(input.left), isCut: !isWhole}]);
  }
}

// ---- values ----

function numberText({kind, type}, bits) {
  switch (kind) {
    case 'double': return floatText(new Float64Array(BigUint64Array.of(bits).buffer)[0], false);
    case 'float': return floatText(new Float32Array(Int32Array.of(int32(bits)).buffer)[0], true);
    case 'enum': return type?.form === 'null' ? 'null' : JSON.stringify(type?.fields.get(int32(bits))?.name ?? int32(bits));
    case 'bool': return `${bits !== 0n}`;
    case 'int32': case 'sfixed32': return `${int32(bits)}`;
    case 'uint32': case 'fixed32': return `${BigInt.asUintN(32, bits)}`;
    case 'sint32': return `${unzigzag(BigInt.asUintN(32, bits))}`;
    case 'sint64': return `"${unzigzag(bits)}"`;
    case 'int64': case 'sfixed64': return `"${int64(bits)}"`;
    default: return `"${bits}"`;
  }
}

// A timestamp or a duration. @return null if it is out of range
function timeText(form, seconds, nanos) {
  const fraction = nanos ? `.${`${Math.abs(nanos)}`.padStart(9, '0').replace(/(000)+$/, '')}` : '';
  if (Math.abs(nanos) >= 1e9) return null;

  if (form === 'duration') {
    const fits = Math.abs(seconds) <= 315576000000 && seconds * nanos >= 0, sign = seconds + nanos < 0 ? '-' : '';
    return fits ? `"${sign}${Math.abs(seconds)}${fraction}s"` : null;
  }
  const fits = seconds >= -62135596800 && seconds <= 253402300799 && nanos >= 0;
  return fits ? `"${new Date(seconds * 1000).toISOString().slice(0, 19)}${fraction}Z"` : null;
}

// As in Google's parsers, a field with the wrong wire type is an unknown field.
function declarationOf(type, {number, wire}) {
  const declared = type?.fields.get(number);
  if (!declared?.kind) return declared;

  const isPacked = declared.isRepeated && wire === BYTES, isGroup = declared.kind === 'message' && wire === GROUP;
  return wire === wireOf(declared.kind) || isPacked || isGroup ? declared : null;
}

export const isValidEntry = ({fields}) => fields.size === 2 && fields.has(2) && /int|fixed|bool|string/.test(fields.get(1)?.kind);
const partsOf = (members, number) => members.find(member => member.declared?.number === number)?.parts ?? [];
const last = parts => parts.at(-1) ?? ABSENT;

class Printer {
  constructor(types, out) { having(this, {types, out, fields: 0, depth: 0}); }

  // @return [{number, declared, parts}], with unknown fields last. In a oneof, a field replaces the others before it.
  members(type, parts) {
    // What a preview lacks need not be zero.
    const implicit = type && !parts[0]?.isCut ? type.implicit : [];
    const members = new Map(implicit.map(declared => [declared.slot, {rank: declared.slot, number: declared.number, declared, parts: []}]));

    for (const field of readFields(parts, this)) {
      const {number} = field, declared = declarationOf(type, field), rank = declared?.slot ?? 2 ** 31 + number;
      if (members.get(rank)?.number !== number) members.set(rank, {rank, number, declared, parts: []});
      members.get(rank).parts.push(field);
    }
    return [...members.values()].sort((a, b) => a.rank - b.rank);
  }

  list(open, items, write, close) {
    let comma = '';

    this.out.write(open);
    for (const item of items) {
      this.out.write(comma);
      write(item);
      comma = ',';
    }
    this.out.write(close);
  }

  // Without the schema, bytes may be a string, a message or neither. The first that fits is shown.
  unknown({wire, bits, data}) {
    if (wire === VARINT) return this.out.write(`${int64(bits)}`);
    if (wire === FIXED32 || wire === FIXED64) return this.out.write(`"0x${bits.toString(16).padStart(wire === FIXED32 ? 8 : 16, '0')}"`);

    // The tags of field 1 look like a tab or a newline, with which text seldom begins.
    const text = utf8(data), isText = text !== null && !/[\0-\x08\x0b\x0c\x0e-\x1f]/.test(text);
    if (isText && !/^[\t\n\r]/.test(text)) return this.out.write(JSON.stringify(text));

    try {
      readFields([{data}], this);
    } catch (error) {
      if (this.fields > FIELDS_MAX) throw error;
      return this.out.write(JSON.stringify(isText ? text : {base64: base64(data)}));
    }
    return this.message(null, [{data}]);
  }

  single(declared, parts) {
    switch (declared?.kind ?? '') {
      case '': return this.unknown(last(parts));
      case 'message': return this.message(declared.type, parts);
      case 'string': return this.out.write(stringText(last(parts).data));
      case 'bytes': return this.out.write(`"${base64(last(parts).data)}"`);
      default: return this.out.write(numberText(declared, last(parts).bits));
    }
  }

  * unpacked(wire, parts) {
    for (const part of parts) {
      if (wire === BYTES || part.wire !== BYTES) yield part;
      else for (const input = new Input(part.data); input.left;) yield {bits: readNumber(input, wire)};
    }
  }

  entry(type, part) {
    const members = this.members(type, [part]), key = type.fields.get(1), {bits, data} = last(partsOf(members, 1));
    const name = key.kind === 'string' ? stringText(data) : numberText(key, bits);

    this.out.write(name[0] === '"' ? `${name}:` : `"${name}":`);
    this.single(type.fields.get(2), partsOf(members, 2));
  }

  member({declared, parts}) {
    if (declared?.isMap && isValidEntry(declared.type)) {
      this.list('{', parts, part => this.entry(declared.type, part), '}');
    } else if (declared ? declared.isRepeated : parts.length > 1) {
      this.list('[', this.unpacked(wireOf(declared?.kind ?? ''), parts), part => this.single(declared, [part]), ']');
    } else {
      this.single(declared, parts);
    }
  }

  object(members) {
    this.list('{', members, member => {
      this.out.write(`${JSON.stringify(member.declared?.name ?? `${member.number}`)}:`);
      this.member(member);
    }, '}');
  }

  // The members of an Any, with its content unpacked if the schema has that type.
  any(members) {
    const url = utf8(last(partsOf(members, 1)).data), parts = [last(partsOf(members, 2))];
    const type = url && this.types.get(`.${url.slice(url.lastIndexOf('/') + 1)}`);
    if (!type) return members;

    const content = type.form === 'object' ? this.members(type, parts) : [{declared: {name: 'value', kind: 'message', type}, parts}];
    return [members[0], ...content];
  }

  // Without a type, all fields are unknown.
  message(type, parts) {
    checkDepth(++this.depth);
    const members = this.members(type, parts), form = type?.form;

    let text;
    if (form === 'timestamp' || form === 'duration') {
      text = timeText(form, Number(int64(last(partsOf(members, 1)).bits)), int32(last(partsOf(members, 2)).bits));
    } else if (form === 'mask') {
      text = JSON.stringify(camelCase(partsOf(members, 1).map(({data}) => JSON.parse(stringText(data))).join()));
    }

    const wrapped = form === 'wrapper' ? members[0] ?? {declared: type.fields.get(1), parts: []} : null;
    if (text) this.out.write(text);
    else if (wrapped?.declared) this.member(wrapped);
    else this.object(form === 'any' ? this.any(members) : members);
    this.depth--;
  }
}
