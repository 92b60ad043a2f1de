// Checks that a record fits the schemas of the topic to which it is sent. This module is loaded when one is sent.

import {askSubjects} from './schemas.js';

const REFERENCES_MAX = 100;

// The number after a zero byte, with which a key or value with a schema begins; otherwise 0.
export const idOf = data => data?.length >= 5 && data[0] === 0 ? new DataView(data.buffer, data.byteOffset).getInt32(1) : 0;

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
