// Counts the records that a change of topic settings deletes at once. programs/cli/alter_check.c has the same rules, and
// says why each count is an upper bound.

import {forEach} from './actions.js';

const SOON_MS = 60000; // a record that expires within this time counts too
const SCAN_MS = 10000; // of the search for records without a key

// The records before the first one that is young enough to stay. The node's clock decides, not the browser's.
async function countExpired(topic, p, since) {
  const {from, end} = await ask('records', {topic, partition: p.id, time: Math.max(0, since), limit: 1}).catch(() => ({}));
  return Math.max(0, (from < end ? Math.min(from, p.end) : p.end) - p.start);
}

// The records without a key, and those that were not read.
async function countKeyless(topic, p, deadline) {
  let from = p.start, found = 0;
  while (from < p.end && performance.now() < deadline) {
    const {keyless, skipped, next} = await ask('records', {topic, partition: p.id, from, to: p.end, keyless: 1}).catch(() => ({}));
    if (keyless == null || next <= from) break;
    found += keyless + skipped;
    from = next;
  }
  return found + Math.max(0, p.end - from);
}

// `settings` are those of loadSettings, and `changes` the arguments of the action topic_alter.
// @return {records, total, unknown: the partitions that were not counted, reasons: sentences}, or null if nothing is lost
export async function countLoss(topic, settings, changes) {
  const [age, size, policy, tiering, basis] = ['retention.ms', 'retention.bytes', 'cleanup.policy', 'remote.storage.enable', 'retention.basis'].map(key => {
    const {value = '', fallback = ''} = settings.find(one => one.key === key) ?? {};
    return {before: value, after: changes[`reset.${key}`] ? fallback : changes[`set.${key}`] ?? value};
  });
  const limit = (setting, when) => policy[when].includes('delete') && setting[when] >= 0 ? Number(setting[when]) : Infinity;
  const isShorter = one => limit(one, 'after') < limit(one, 'before') || one === age && basis.before !== 'timestamp' && basis.after === 'timestamp';
  const [keepMs, keepBytes] = [age, size].map(one => isShorter(one) ? limit(one, 'after') : Infinity);

  const causes = [
    {applies: keepMs < Infinity, count: (p, nowMs) => countExpired(topic, p, nowMs + SOON_MS - keepMs),
      reason: () => `Records are kept for ${keepMs ? amount(age.after, 'ms') : '0 ms'}.`},
    {applies: keepBytes < Infinity, count: p => p.bytes + (p.tiers?.[2] ?? 0) > keepBytes ? p.end - p.start : 0,
      reason: () => `A partition keeps its newest ${bytes(keepBytes)}.`},
    {applies: tiering.before === 'true' && tiering.after !== 'true', count: p => Math.max(0, (p.tiers?.[0] ?? 0) - p.start),
      reason: () => 'The records in the object store are deleted.'},
    {applies: policy.after.includes('compact') && !policy.before.includes('compact'), isScattered: true, count: p => countKeyless(topic, p, deadline),
      reason: n => `Compaction deletes up to ${count(n)} without a key, and later also the older values of each key.`},
  ].filter(cause => cause.applies).map(cause => ({...cause, records: 0}));
  if (!causes.length) return null;

  const {partitions, now_ms: nowMs = Date.now()} = await loadTopic(topic), deadline = performance.now() + SCAN_MS;
  const unknown = partitions.filter(p => p.error).length;
  let records = 0;

  await forEach(partitions.filter(p => p.end > p.start), async p => {
    let oldest = 0, scattered = 0;
    for (const cause of causes) {
      const n = await cause.count(p, nowMs);
      cause.records += n;
      if (cause.isScattered) scattered = n;
      else oldest = Math.max(oldest, n);
    }
    records += Math.min(p.end - p.start, oldest + scattered);
  });

  const reasons = causes.filter(cause => cause.records || unknown).map(cause => cause.reason(cause.records));
  return reasons.length ? {records, total: sum(partitions, p => p.end - p.start), unknown, reasons} : null;
}
