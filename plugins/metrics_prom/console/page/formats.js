// The formats that a form offers for a key or value, from the schemas of its topic. The node encodes the JSON; see
// codecs.c. This module is loaded when such a form is opened.

import {act} from './actions.js';
import {decodeRows, persist} from './decoded.js';
import {idOf} from './fitting.js';
import {askSubjects} from './schemas.js';

const RECENT_PARTITIONS = 4, RECENT_RECORDS = 20;
const KEY = 0, VALUE = 1;

async function encodeText(topic, part, schema, message, text) {
  const {hex: digits, reason} = await persist(() => act('encode', {name: topic, ...schema, message, key: +(part === 'key')}, text));
  if (!reason) return unhex(digits);
  throw new Error(reason.startsWith(`the ${part} is not JSON`) ? capital(reason) : `The ${part} does not fit schema ${schema.guid ?? schema.id}: ${reason.replace(`${part}: `, '')}`);
}

// @return [{format, label, example, encode(text)}]. Protobuf has one for `message`, and then for each one of the file.
export async function encodersOf(topic, part, {id, guid = undefined, message = undefined}, closed) {
  const schema = guid ? {id, guid} : {id};
  const {format, messages, reason} = await persist(() => ask('outline', {topic, ...schema, message}, closed));
  if (reason) throw new Error(reason);

  return messages.map(({name, outline}) => ({format, label: `${format}, schema ${guid || id}${name ? `, ${name}` : ''}`,
    example: outline && visible(outline), encode: text => encodeText(topic, part, schema, name, text)}));
}

// The last records of some partitions, newest first. A user who may only write gets none.
async function recentRecords(topic, closed) {
  const {partitions} = await loadTopic(topic, closed), filled = partitions.filter(p => p.end > p.start).slice(0, RECENT_PARTITIONS);
  const results = await Promise.allSettled(filled.map(async p => {
    const args = {topic, partition: p.id, from: Math.max(p.start, p.end - RECENT_RECORDS), limit: RECENT_RECORDS};
    const {records, has_schemas: hasSchemas} = await ask('records', args, closed), found = hasSchemas && await decodeRows(args, records, closed);
    return records.map(row => having(row, {decoded: (found && found.get(row[0])) || [{}, {}]}));
  }));
  return results.flatMap(result => result.status === 'fulfilled' ? result.value : []).sort((x, y) => y[1] - x[1] || y[0] - x[0]);
}

// An outside registry is not asked for subjects, and a subject need not be named after its topic. So records are the
// other source of an id. @return {id, message, source}, {problem}, or null if there is no schema
function schemaOfRecords(records, column) {
  for (const {id, message, format, reason, lacksRegistry} of records.map(record => record.decoded[column])) {
    if (id) return {id, message, source: 'the newest record that has one'};
    if (format) return {problem: 'the newest record names it only by a GUID'};
    if (reason) return lacksRegistry || column === KEY ? null : {problem: reason}; // integer keys often look like ids
  }
  return null;
}

// @return {key, value}. Each is null without a schema, or else {about: a sentence, encoders: as encodersOf}.
// With encoders it also has `latest`, the result of askSubjects; isRecent(id): whether a recent record has that schema;
// and validate(id, payload), which throws if that is a JSON Schema which the payload does not fit.
export async function topicSchemas(topic, closed) {
  let recent;

  async function find(part, column) {
    const subject = `${topic}-${part}`, latest = await askSubjects({topic, subject}, closed);
    const records = () => recent ??= recentRecords(topic, closed), sample = async () => schemaOfRecords(await records(), column);
    const isRecent = async id => id > 0 && (await records()).some(record => record[2 + column] && idOf(previewBytes(record[2 + column])) === id);
    const found = latest.reason ? await sample() : {id: latest.id, source: `version ${latest.version} of ${subject}`};
    if (!found) return null;
    if (found.problem) throw new Error(found.problem);

    // Only records say which message of a Protobuf schema the topic has.
    const newest = latest.type === 'PROTOBUF' && await sample().catch(() => null);
    const encoders = await encodersOf(topic, part, newest?.id === found.id ? newest : found, closed), [{format}] = encoders;

    // Bytes that were copied or written as hex have not passed the encoder, which validates JSON.
    const validate = async (id, payload) => {
      const [encoder] = format === 'JSON' ? await encodersOf(topic, part, {id}, closed) : [];
      if (encoder?.format !== 'JSON') return;
      await encoder.encode(payload);
      if (part === 'key') JSON.parse(utf8(payload)); // the encoder also takes a key without quotes
    };
    return {encoders, latest, isRecent, validate, about: `Write the ${part} as JSON. It is sent as ${format} with schema ${found.id}, from ${found.source}.`};
  }

  const [key, value] = await Promise.all([['key', KEY], ['value', VALUE]].map(([part, column]) =>
    find(part, column).catch(error => ({encoders: [], about: `The ${part}s may have a schema, but it is not available. ${capital(error.message)}.`}))));
  return {key, value};
}
