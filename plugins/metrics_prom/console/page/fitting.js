// Checks that a record fits the schemas of the topic to which it is sent. This module is loaded when one is sent.

import {askSubjects} from './schemas.js';

const REFERENCES_MAX = 100;

// The number after a zero byte, with which a key or value with a schema begins; otherwise 0.
export const idOf = data => data?.length >= 5 && data[0] === 0 ? new DataView(data.buffer, data.byteOffset).getInt32(1) : 0;

// The header that names the schema of a part, which then has no prefix. Only the last one counts, and null is as none.
export function idHeaderOf(headers, part) {
  const header = headers.findLast(([name]) => utf8(name) === `__${part}_schema_id`);
  return header?.[1] ? header : null;
}

// The key or value of a record, as it would be with the schema's id before it.
export function framedOf(record, part) {
  const header = record[part] && idHeaderOf(record.headers, part);
  if (!header) return record[part];

  const whole = new Uint8Array(header[1].length + record[part].length);
  whole.set(header[1]);
  whole.set(record[part], header[1].length);
  return whole;
}

// Split what an encoder has returned into the value of that header and the rest. The header also has the indexes of a
// Protobuf message: their count and each of them, as zigzag varints.
export function splitFramed(data, format) {
  let pos = data[0] === 0 ? 5 : 17;
  const varint = () => {
    let value = 0;
    for (let scale = 1, byte = 128; byte > 127; scale *= 128) value += ((byte = data[pos++]) & 127) * scale;
    return value / 2;
  };

  for (let count = format === 'Protobuf' ? varint() : 0; count > 0; count--) varint();
  return [data.subarray(0, pos), data.subarray(pos)];
}

// The schemas that a version refers to, by their names. One that the user may not see is missing.
async function loadReferences({references}, closed) {
  const documents = new Map(), waiting = [...references];

  for (const [name, subject, version] of waiting) {
    if (documents.has(name) || documents.size === REFERENCES_MAX) continue;

    const found = await askSubjects({subject, version}, closed).catch(() => ({}));
    documents.set(name, found.schema && JSON.parse(found.schema));
    waiting.push(...found.references ?? []);
  }
  return documents;
}

// Only the node's own registry gives the text of a JSON Schema.
async function checkJson(topic, part, data, {latest}, closed) {
  const [version] = latest.versions?.find(([, id]) => id === idOf(data)) ?? [];
  if (!version || latest.type !== 'JSON') return;

  const found = await askSubjects({topic, subject: `${topic}-${part}`, version}, closed);
  if (found.type !== 'JSON') return;

  const {violationOf} = await loadModule('json_schema');
  const violation = violationOf(JSON.parse(found.schema), JSON.parse(utf8(data.subarray(5))), await loadReferences(found, closed));
  if (violation) throw new Error(`The ${part} does not fit schema ${found.id}: ${violation}`);
}

// `parts` are {key, value} as bytes or null, and `schemas` the result of topicSchemas. `isMeant(part, id)` says whether
// the user may send a part without the topic's schema. It throws if the record does not fit.
export async function checkFitting(topic, parts, schemas, isMeant, closed) {
  for (const [part, data] of Object.entries(parts)) {
    const schema = schemas[part], id = idOf(data);
    if (!data || !schema?.encoders.length) continue;

    if (schema.latest.versions?.some(([, one]) => one === id) || await schema.isRecent(id)) {
      await checkJson(topic, part, data, schema, closed);
    } else if (!isMeant(part, id)) {
      throw new Error(`The ${part} has ${id ? `schema ${id}` : 'no schema'}, but ${topic} uses ${schema.encoders[0].label}. Choose that as its format.`);
    }
  }
}
