package events

import "fmt"

// FeedBytesMax limits the payload of one frame of a feed, before compression.
const FeedBytesMax = 512 << 10

const (
	feedFrameKind   = "feed"
	feedFrameFields = 6
	feedItemFields  = 6
	// sharedFrameFields is for a frame with [FeedFrame.Shared].
	sharedFrameFields = 8
)

// FeedFrame is one message of a feed. A feed carries the journals of all directories that one process follows at
// another site, from the hosts of those directories to that process. Frames are not stored.
type FeedFrame struct {
	// At is the number of bytes of frames that were sent before this one, so the receiver can detect a loss.
	At uint64
	// Size is the length of Items after decompression (zstd), or zero if they are not compressed.
	Size uint32
	// Waited is set if flow control delayed the frame: with a larger window it would have been sent earlier.
	Waited bool
	Items  []byte // consecutive results of [FeedItem.Append]
	// Shared says that the frame has Queued and Crowded. Only a source's final frame, which ends its feeds, lacks them.
	Shared bool
	// Queued is how many feeds had more to send after this frame. Crowded is set if some of those feeds wait for their
	// turn to read their journal at the source, and so have no data in the frames. Both are sent only with Shared.
	Queued  uint32
	Crowded bool
}

// Encode returns the frame as a msgpack message. Queued and Crowded are encoded only if f.Shared is set. Shared has no
// field on the wire: the receiver infers it from the presence of those two.
func (f FeedFrame) Encode() []byte {
	b := make([]byte, 0, len(f.Items)+40)
	if f.Shared {
		b = appendArray(b, sharedFrameFields)
	} else {
		b = appendArray(b, feedFrameFields)
	}
	b = append(b, FormatVersion)
	b = appendString(b, feedFrameKind)
	b = appendUint(b, f.At)
	b = appendUint(b, uint64(f.Size))
	b = appendBool(b, f.Waited)
	b = appendBin(b, f.Items)
	if f.Shared {
		b = appendUint(b, uint64(f.Queued))
		b = appendBool(b, f.Crowded)
	}
	return b
}

// DecodeFeedFrame decodes a message that [FeedFrame.Encode] has made. The frame's Items refer to the memory of msg. It
// returns [ErrCorrupt] for a malformed message, and [ErrFormat] for another format version.
func DecodeFeedFrame(msg []byte) (FeedFrame, error) {
	r := &reader{b: msg}
	fields := r.array()
	if r.err == nil && fields < feedFrameFields {
		r.fail("a frame has too few fields")
	}
	if v := r.uint(); r.err == nil && v != FormatVersion {
		return FeedFrame{}, fmt.Errorf("a frame of a feed, version %d: %w", v, ErrFormat)
	}
	if kind := r.string(); r.err == nil && kind != feedFrameKind {
		r.fail("this is no frame of a feed")
	}

	f := FeedFrame{
		At:     r.uint(),
		Size:   uint32(r.limited(FeedBytesMax, "the size of a frame")),
		Waited: r.bool(),
		Items:  r.bin(),
		Shared: fields >= sharedFrameFields,
	}
	if f.Shared {
		f.Queued = r.uint32("the number of queued feeds")
		f.Crowded = r.bool()
	}
	if r.err == nil && len(f.Items) > FeedBytesMax {
		r.fail("a frame is too large")
	}
	return f, r.err
}

// FeedItemKind is the kind of a [FeedItem].
type FeedItemKind uint8

// The kinds of items. A reader skips unknown kinds.
const (
	// FeedPiece is a fragment of a journal message.
	FeedPiece FeedItemKind = 1
	// FeedHead reports the head of the journal: Data is a [HeadAdvanced].
	FeedHead FeedItemKind = 2
	// FeedEnd ends the feed of this directory. Data is the reason, which the layer above interprets.
	FeedEnd FeedItemKind = 3
)

// FeedItem is one item of a frame. It concerns one directory.
type FeedItem struct {
	Feed uint32 // the number that the follower has chosen for the directory
	Kind FeedItemKind
	// Sequence is, for a piece, the stream sequence of its message. For a head it is that of the stream's last message at
	// the time.
	Sequence uint64
	Size     uint32 // of the whole message
	Offset   uint32 // of Data in the message
	Data     []byte
}

// FeedItemBytes is the largest size of an encoded item without its data.
const FeedItemBytes = 1 + 5 + 1 + 9 + 5 + 5 + 5

// Append appends the encoded item to b, the items of a frame.
func (i FeedItem) Append(b []byte) []byte {
	b = appendArray(b, feedItemFields)
	b = appendUint(b, uint64(i.Feed))
	b = append(b, byte(i.Kind))
	b = appendUint(b, i.Sequence)
	b = appendUint(b, uint64(i.Size))
	b = appendUint(b, uint64(i.Offset))
	return appendBin(b, i.Data)
}

// FeedItems decodes b, the uncompressed items of a feed's frame, and calls f for each item in order. An item is a piece
// of a journal message, a journal's head, or the end of a feed. Its Data refers to the memory of b. FeedItems stops at
// the first malformed item or the first error of f, and returns that error.
func FeedItems(b []byte, f func(FeedItem) error) error {
	r := &reader{b: b}
	for len(r.b) > 0 {
		fields := r.array()
		if r.err == nil && fields < feedItemFields {
			r.fail("an item has too few fields")
		}
		i := FeedItem{
			Feed:     r.uint32("the number of a feed"),
			Kind:     FeedItemKind(r.limited(1<<7-1, "the kind of an item")),
			Sequence: r.uint(),
			Size:     uint32(r.limited(MessageBytesMax, "the size of a message")),
			Offset:   uint32(r.limited(MessageBytesMax, "the place of a piece")),
			Data:     r.bin(),
		}
		for range fields - feedItemFields {
			r.skip()
		}
		if r.err == nil && i.Kind == FeedPiece && uint64(i.Offset)+uint64(len(i.Data)) > uint64(i.Size) {
			r.fail("a piece reaches beyond its message")
		}
		if r.err != nil {
			return r.err
		}
		if err := f(i); err != nil {
			return err
		}
	}
	return nil
}
