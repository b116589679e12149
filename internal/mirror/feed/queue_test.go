package feed

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"tidemark/events"
	"tidemark/internal/stream/bus"
)

// nextFrame takes the pieces of one frame from a queue.
func nextFrame(t *testing.T, q *queue, size int) (pieces []events.FeedItem) {
	t.Helper()
	items := q.appendPieces(nil, size)
	err := events.FeedItems(items, func(i events.FeedItem) error {
		pieces = append(pieces, i)
		return nil
	})
	if err != nil || len(items) > size {
		t.Fatalf("a frame of %d bytes has %d: %v", size, len(items), err)
	}
	return pieces
}

func TestQueueSharesByBytes(t *testing.T) {
	t.Parallel()
	var q queue
	for id, size := range []int{300, 4 << 10, 512 << 10} {
		b := &backlog{feed: uint32(id)}
		for data := make([]byte, size); b.bytes < 4<<20; {
			q.push(b, bus.Message{Data: data}, 0)
		}
	}
	var sent [3]int
	for range 100 {
		for _, piece := range nextFrame(t, &q, 60<<10) {
			sent[piece.Feed] += len(piece.Data)
		}
		if max(sent[0], sent[1], sent[2])-min(sent[0], sent[1], sent[2]) > turnBytes {
			t.Fatalf("the feeds have sent %v bytes", sent)
		}
	}
}

// A feed that was idle goes first, but only with its credit.
func TestQueueServesALightFeedFirst(t *testing.T) {
	t.Parallel()
	var q queue
	for id := range uint32(20) {
		q.push(&backlog{feed: 1 + id}, bus.Message{Data: make([]byte, 1<<20)}, 0)
	}
	for range 100 {
		nextFrame(t, &q, 64<<10)
	}
	q.push(new(backlog), bus.Message{Data: make([]byte, 1<<20)}, 0)
	first := 0
	for _, piece := range nextFrame(t, &q, frameMax) {
		if piece.Feed != 0 {
			break
		}
		first += len(piece.Data)
	}
	if first < creditBytes || first > creditBytes+2*turnBytes {
		t.Errorf("it sends %d bytes before any other", first)
	}
}

// However the pieces interleave, each follower puts together the messages of its feed, in their order.
func TestInterleavedMessagesArriveWhole(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var q queue
	var backlogs [5]backlog
	var followers [5]Feed
	var written [5][][]byte
	for id := range backlogs {
		backlogs[id].feed = uint32(id)
		followers[id].client = new(Client)
	}
	for round := 0; round < 300 || q.feeds() > 0; round++ {
		if id := random.IntN(len(backlogs)); round < 300 {
			written[id] = append(written[id], noise(1+random.IntN(1<<random.IntN(18))))
			q.push(&backlogs[id], bus.Message{Sequence: uint64(len(written[id])), Data: written[id][len(written[id])-1]}, 0)
		}
		for _, piece := range nextFrame(t, &q, frameMin+random.IntN(frameMin)) {
			if err := followers[piece.Feed].addPiece(piece); err != nil {
				t.Fatal(err)
			}
		}
	}
	for id := range followers {
		got := followers[id].messages
		if len(got) != len(written[id]) {
			t.Fatalf("feed %d has %d of %d messages", id, len(got), len(written[id]))
		}
		for i, m := range got {
			if m.Sequence != uint64(i+1) || !bytes.Equal(m.Data, written[id][i]) {
				t.Fatalf("message %d of feed %d differs", i+1, id)
			}
		}
	}
}

func TestDroppedBacklogFreesItsReader(t *testing.T) {
	t.Parallel()
	var q queue
	var b backlog
	q.push(&b, bus.Message{Data: make([]byte, 100)}, 0)
	go q.drop(&b)
	if err := q.await(within(t), &b, 0); err != nil {
		t.Fatal(err)
	}
	if q.push(&b, bus.Message{Data: make([]byte, 100)}, 0); q.feeds() > 0 {
		t.Error("it takes messages again")
	}
}
