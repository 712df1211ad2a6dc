// The server's messages advise flags, parameters and headers. This module puts them in the terms of the
// web UI. Nothing depends on a match, and any other text stays as it is.

// These problems are about a control of the web UI.
const ownDetails = {
  'plaintext-refused': ({key}) => `Plaintext cannot replace a secret, as in ${key ?? 'this change'}. ` +
    'Turn on Secret, or delete the secret and save that first',
  'wrong-recipients': ({key}) => `${key ?? 'A secret'} is not encrypted for the recipients of this namespace. ` +
    'Enter its plaintext, and turn on Secret',
  'several-documents': ({detail}) =>
    detail.replace(/.*/, 'The file has several documents. Enter the number of one under Document:'), // a list follows
}

/** @type {[RegExp, string][]} */
const rewordings = [
  [/ \((-reads|-revert|-now|CLI: [^)]*)\)/g, ''],
  [/an admin can grant that with -\w+/, 'ask an admin for that permission'],
  [/propose it with \?propose/, 'reload the page to propose it'],
  [/, or over HTTP with \?force|; over HTTP, \?stale .*|, or omit the cursor|; omit seal| for seal(?=;)/, ''],
  [/; (DELETE \/api\S+|a PUT or DELETE of that key) keeps it|; (GET \/api|use from=).*/, ''],
  [/; retry with If-Match.*/, ''],
  [/^-revert has scheduled nothing(.*?); .*/, 'nothing reverts$1'],
  [/add -revert, and to make it permanent, .*/, 'choose a duration, and to make it permanent, type it in'],
  [/repeat it with -now/, 'skip the rollout'],
  [/(undo|approve) that with -now/, '$1 that, and skip the rollout'],
  [/a (write with|value of) -now/, 'a change that skipped its rollout'],
  [/(because|and) -now /, '$1 skipping the rollout '],
]

/** @param {string} text */
export const plainMessage = text => rewordings.reduce((text, [from, to]) => text.replace(from, to), text)

/** Returns the detail of a problem from the server. */
export const plainDetail = problem => ownDetails[problem.code]?.(problem) ??
  (problem.status === 412 ? 'Someone has changed this in the meantime' : plainMessage(problem.detail))

/** Rewords the notes in the body of a response. */
export function rewordNotes(body) {
  if (body?.notes) body.notes = body.notes.map(plainMessage)
  for (const note of body?.codedNotes ?? []) note.text = plainMessage(note.text)
}
