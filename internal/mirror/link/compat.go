package link

// This file supports peers of release 0.1.0.

// pullBytes is how much of a journal a server of release 0.1.0 sends at a time over a link: it drops a client that
// does not receive that within ten seconds.
const pullBytes = 4 << 20
