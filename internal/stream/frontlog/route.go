package frontlog

import "time"

// route is the order in which a message is appended, framed and answered.
type route int

const (
	bypass       route = iota // append, answer
	journalFirst              // append, frame, answer
	frameFirst                // frame, answer, append
)

const (
	// frameMax bounds the messages that are framed, in bytes: a larger one is written twice for a sync that takes
	// about as long either way.
	frameMax = 64 << 10
	// flushReach is how many messages after a flush are framed, in expectation of the next flush.
	flushReach = 64
	// shallowMax is the most entries in a message from clients that wait for each answer. More entries indicate a deep
	// client queue: they share JetStream's latency, and early answers would only make messages smaller. The queue counts
	// as deep for the next deepReach messages too.
	shallowMax = 4
	deepReach  = 64
	// queuedReach is for how many messages the queue counts as deep after [Log.ExpectMore]. The entries cannot show a
	// queue of a few writes, because each early answer takes one write. The reach is short, so that a client that waits
	// for most of its writes keeps its early answers.
	queuedReach = 8
	// The first ring is created once demandMin messages would have been framed within demandWindow: a directory that is
	// lightly written does without the 16 MiB. A later one takes busyMin within busyWindow, or a guest with a short burst
	// every few minutes would have them written each time.
	demandMin    = 16
	demandWindow = 2 * time.Second
	busyMin      = 256
	busyWindow   = 10 * time.Second
)

// demand predicts the next messages from the recent messages and flushes.
type demand struct {
	flushed int  // for how many more messages a flush is expected
	each    bool // no more than one message lay between the last two flushes
	deep    int  // for how many more messages a deep queue is assumed
	framed  int  // messages that qualified for a frame since the last reset
	hadRing bool // a ring is open, or has been
}

// countFlush records a flush by a client.
func (d *demand) countFlush() {
	d.each = d.flushed >= flushReach-1 // at most one message has counted down since the last flush
	d.flushed = flushReach
}

// flushesEach reports whether the client seems to flush after every message: the last message directly followed a
// flush, and at most one message lay between the last two flushes.
func (d *demand) flushesEach() bool { return d.each && d.flushed == flushReach-1 }

// countQueued records that a client has several writes in flight, so that the next queuedReach messages are not
// answered early.
func (d *demand) countQueued() { d.deep = max(d.deep, queuedReach) }

// needsRing reports whether enough messages have qualified for a frame to justify a ring.
func (d *demand) needsRing() bool {
	return d.framed >= busyMin || (!d.hadRing && d.framed >= demandMin)
}

// window returns for how long messages count towards a new ring.
func (d *demand) window() time.Duration {
	if d.hadRing {
		return busyWindow
	}
	return demandWindow
}

// advance counts a message with the given size and number of entries, and returns the route that it should take if a
// ring (the front log's local file) is open.
//
// A large message bypasses the ring. In the mode [Answers], a message goes to the ring first and is answered from
// there, unless the clients keep many writes in flight and so do not wait for single answers. Otherwise, a message is
// copied to the ring after the journal if a flush is expected, so that the flush need only sync the ring.
func (d *demand) advance(mode Mode, bytes, entries int) route {
	// d.flushed and d.deep count down the messages for which a recent flush, or a deep client queue, still matters.
	flushExpected := d.flushed > 0
	deep := d.deep > 0 || entries > shallowMax
	d.flushed = max(d.flushed-1, 0)
	d.deep = max(d.deep-1, 0)
	if entries > shallowMax {
		d.deep = deepReach
	}
	switch {
	case bytes > frameMax:
		return bypass
	case mode == Answers && !deep:
		d.framed++
		return frameFirst
	case flushExpected:
		d.framed++
		return journalFirst
	}
	return bypass
}

// coverage tracks which sequences a sync of the ring makes durable.
type coverage struct {
	safe        uint64 // the journal is synced up to here
	first, last uint64 // the newest run of consecutive frames; the message before it bypassed the ring
	// All messages up to covered are durable once the ring is synced. Those up to flushed already are.
	covered, flushed uint64
	// frames counts the frames that were written, and synced those before the last sync of the ring.
	frames, synced uint64
}

func (c coverage) durable() uint64 { return max(c.safe, c.flushed) }

// flushedBefore returns the field Flushed of the next frame, which belongs to the message with the given sequence.
func (c coverage) flushedBefore(sequence uint64) uint64 {
	if c.covered == sequence && c.synced == c.frames { // so are its earlier pieces
		return sequence
	}
	return c.durable()
}

// add records that the message with the given sequence was written to the ring. A sync of the ring makes everything up
// to that message durable only if each earlier message is in the ring too, or is synced in the journal.
//
// safe is the sequence up to which the journal was synced, as stored in the message's frame. A later sync of the
// journal must not count here: recovery sees only the value in the frame, and if it missed the messages after that
// value, it would treat this message as never flushed.
func (c *coverage) add(sequence, safe uint64) {
	c.frames++
	if sequence != c.last+1 && sequence != c.last { // the pieces of a message have one sequence
		c.first = sequence
	}
	c.last = sequence
	// The ring holds c.first to c.last without a hole. Check that the journal has synced all earlier messages.
	if c.first <= safe+1 {
		c.covered = sequence
	}
}
