// Encodes canonical JSON as Protobuf. It gives the bytes of programs/cli/registry/protobuf_encode.c, which has the rules.

import {concat, Encoder, isObject, numberText, scalarOf, timeOf, uvarint, varint} from './encode.js';
import {BYTES, camelCase, GROUP, GROUP_END, isValidEntry, wireOf} from './protobuf.js';

// ---- scalars: each function returns null if the value does not fit ----

function integerOf(kind, value) {
  const text = typeof value === 'string' ? value : numberText(value), size = kind.endsWith('64') ? 64 : 32;
  const number = /^-?\d{1,20}$/.test(text) ? BigInt(text) : null;
  if (number === null || BigInt[/^[uf]/.test(kind) ? 'asUintN' : 'asIntN'](size, number) !== number) return null;

  if (kind.includes('fixed')) return new Uint8Array(BigInt64Array.of(number).buffer, 0, size / 8);
  return kind.startsWith('sint') ? varint(number) : uvarint(BigInt.asUintN(64, number));
}

// A timestamp, a duration or a field mask as the object of its fields.
function fieldsOf(form, text) {
  if (form === 'mask') return {paths: text ? text.replace(/[A-Z]/g, letter => `_${letter.toLowerCase()}`).split(',') : []};

  if (form === 'duration') {
    const [, sign, seconds, fraction = ''] = /^(-?)(\d+)(?:\.(\d{1,9}))?s$/.exec(text) ?? [];
    return seconds <= 315576000000 ? {seconds: sign + seconds, nanos: sign + fraction.padEnd(9, '0')} : null;
  }

  const all = form === 'timestamp' ? timeOf({logical: 'timestamp-nanos'}, text) : null, second = 10n ** 9n;
  if (all === null) return null;
  const nanos = (all % second + second) % second, seconds = (all - nanos) / second;
  return seconds >= -62135596800 && seconds <= 253402300799 ? {seconds: `${seconds}`, nanos: `${nanos}`} : null;
}

// ---- messages ----

const isValue = type => type?.name === '.google.protobuf.Value';
const nameOf = type => type.name.slice(1);

function tagged(number, wire, data) {
  const tag = kind => uvarint(BigInt(8 * number + kind));
  return concat([tag(wire), wire === BYTES ? uvarint(BigInt(data.length)) : [], data, wire === GROUP ? tag(GROUP_END) : []]);
}

// Each method returns bytes.
class MessageEncoder extends Encoder {
  // One value, without its tag and length.
  content({kind, type}, value) {
    if (!kind || (kind === 'message' && !type)) this.refuse('the registry has not sent its type');
    if (kind === 'message') return this.message(type, value);

    let data;
    if (kind === 'enum') {
      const isNull = value === null && type?.form === 'null';
      data = integerOf('int32', isNull ? 0 : type?.declared.find(({name}) => name === value)?.number ?? value);
    } else if (/\d/.test(kind)) {
      data = integerOf(kind, value);
    } else {
      data = scalarOf({type: kind === 'bool' ? 'boolean' : kind}, value, false, true)?.at(-1);
    }
    return data ?? this.mismatch({type: type ? nameOf(type) : kind, symbols: type?.declared.map(({name}) => name)}, value);
  }

  // With `isImplicit`, a zero or an empty string is left out.
  single(field, value, isImplicit) {
    const wire = field.isGroup ? GROUP : wireOf(field.kind), data = this.content(field, value);
    return isImplicit && data.every(byte => !byte && wire !== BYTES) ? [] : tagged(field.number, wire, data);
  }

  map({number, type: {fields}}, object) {
    if (!isObject(object)) this.mismatch({type: 'map'}, object);

    return concat(Object.entries(object).map(([name, value]) => {
      const key = fields.get(1).kind === 'bool' && /^(true|false)$/.test(name) ? name === 'true' : name;
      return tagged(number, BYTES, concat([this.single(fields.get(1), key), this.single(fields.get(2), value)]));
    }));
  }

  member(type, field, value) {
    if (field.isMap && isValidEntry(field.type)) return this.map(field, value);

    // The well-known types are proto3. Only Value has a oneof.
    if (!field.isRepeated) return this.single(field, value, type.form === 'object' ? type.implicit.includes(field) : !isValue(type));

    if (!Array.isArray(value)) this.mismatch({type: 'array'}, value);
    const isPacked = (field.isPacked ?? type.isProto3) && wireOf(field.kind) !== BYTES && value.length;
    const data = concat(value.map(item => isPacked ? this.content(field, item) : this.single(field, item)));
    return isPacked ? tagged(field.number, BYTES, data) : data;
  }

  object(type, object) {
    const members = new Map(); // by the slots of their fields
    type.named ??= new Map(type.declared.map(field => [field.name, field]));

    for (const [name, value] of Object.entries(object)) {
      const field = type.named.get(name) ?? type.named.get(camelCase(name)) ?? this.refuse(`${nameOf(type)} has no field "${name}"`);
      const takesNull = !field.isRepeated && (field.type?.form === 'null' || isValue(field.type));
      if (value === null && !takesNull) continue;

      if (members.has(field.slot)) this.refuse(`only one of "${members.get(field.slot).name}" and "${name}" can be set`);
      members.set(field.slot, {field, name, value});
    }

    const missing = type.declared.find(({isRequired, slot}) => isRequired && !members.has(slot));
    if (missing) this.refuse(`the required field "${missing.name}" is missing`);

    return concat([...members.values()].sort((x, y) => x.field.number - y.field.number).map(({field, name, value}) => {
      this.path.push(name);
      const data = this.member(type, field, value);
      this.path.pop();
      return data;
    }));
  }

  // If the schema has the type of an Any, its content is JSON too. Otherwise it is Base64.
  any(any, object) {
    const {'@type': url, ...rest} = object, type = this.types.get(`.${`${url}`.split('/').at(-1)}`);
    if (!type) return this.object(any, object);
    if (type.form !== 'object' && `${Object.keys(rest)}` !== 'value') this.refuse('expected only "@type" and "value"');

    const data = type.form === 'object' ? this.object(type, rest) : this.message(type, rest.value);
    return concat([this.single(any.fields.get(1), url), data.length ? tagged(2, BYTES, data) : []]);
  }

  message(type, value) {
    if (type.form === 'wrapper') {
      // A Value has one field for each type of JSON.
      const kinds = [value === null, numberText(value) !== null, typeof value === 'string', typeof value === 'boolean', isObject(value), true];
      return this.member(type, type.fields.get(isValue(type) ? 1 + kinds.indexOf(true) : 1), value);
    }
    if (isObject(value)) return type.form === 'any' ? this.any(type, value) : this.object(type, value);

    const fields = typeof value === 'string' ? fieldsOf(type.form, value) : null;
    return this.object(type, fields ?? this.mismatch({type: nameOf(type)}, value));
  }
}

// `indexes` is the path from the file to a message. @return {name, example, encode(value): the path, and the message}
export function messageEncoder({root, types}, indexes) {
  const type = indexes.reduce((scope, index) => scope.nested[index], root);
  const path = `${indexes}` === '0' ? [[0]] : [indexes.length, ...indexes].map(varint);
  const fields = type.declared.slice(0, 50).map(({name, kind}) => `"${name}": ${kind}`);

  return {name: nameOf(type), example: visible(`{${fields.join(',\n ')}}`),
    encode: value => concat([...path, having(new MessageEncoder(), {types}).message(type, value)])};
}
