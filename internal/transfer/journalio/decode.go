package journalio

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/hex"
	"fmt"
	"io"
	"strings"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/base/textfile"
	"tidemark/internal/gateway"
	"tidemark/internal/stream/frontlog/ring"
	"tidemark/internal/transfer/journaltext"
)

// payloadBytesMax bounds the input for one message, with a margin for hexadecimal encoding.
const payloadBytesMax = 4 * events.MessageBytesMax

// clientLogBytesMax is far above the size of a file of a gateway's front log.
const clientLogBytesMax = 4 << 30

// Decode reads one stream message or a whole front log, and prints it as lines of JSON.
func Decode(r io.Reader, out io.Writer) error {
	in := bufio.NewReader(r)
	switch beginning, _ := in.Peek(64); { // a read error recurs below
	case ring.Is(beginning):
		return decodeRing(in, out)
	case gateway.IsLog(beginning):
		return decodeClientLog(in, out)
	}
	data, err := fileio.ReadLimited(in, payloadBytesMax)
	if err != nil {
		return err
	}
	if len(data) == 0 { // like the file of an unused front log
		return fault.New(fault.Corrupt, "the input is empty")
	}
	m, err := DecodeMessage(unhex(data))
	if err != nil {
		return fault.New(fault.Corrupt, "%w", err)
	}
	return fileio.WriteJSONLine(out, m)
}

// decodeRing prints the front log of a journal, a local file that may hold writes which the stream lacks, as lines of
// JSON: first its header, and then each message. If the log is damaged, decodeRing prints the readable messages, and
// then returns an error.
func decodeRing(in io.Reader, out io.Writer) error {
	file, err := fileio.ReadLimited(in, ring.Bytes)
	if err != nil {
		return err
	}
	header, frames, damage := ring.Decode(file)
	if header.Stream != "" {
		summary := map[string]any{"stream": header.Stream, "closed": header.Closed, "messages": len(frames)}
		if err := fileio.WriteJSONLine(out, Message{Kind: "front_log", Event: summary}); err != nil {
			return err
		}
	}

	type shownFrame struct {
		Sequence uint64 `json:"sequence"`
		Message
	}
	for _, f := range frames {
		m, decodeErr := DecodeMessage(f.Message)
		if decodeErr != nil {
			damage = cmp.Or(damage, decodeErr)
			continue
		}
		if err := fileio.WriteJSONLine(out, shownFrame{Sequence: f.Sequence, Message: m}); err != nil {
			return err
		}
	}
	if damage != nil {
		return fault.New(fault.Corrupt, "%w", damage)
	}
	return nil
}

// decodeClientLog prints one file of a gateway's front log, the local log of its requests to an owner, as lines of
// JSON: first the header, and then each request. If the file is damaged, decodeClientLog prints the readable requests,
// and then returns an error.
func decodeClientLog(in io.Reader, out io.Writer) error {
	file, err := fileio.ReadLimited(in, clientLogBytesMax)
	if err != nil {
		return err
	}
	header, requests, damage := gateway.DecodeLog(file)
	if header.Generation != 0 {
		if err := fileio.WriteJSONLine(out, Message{Kind: "client_log", Event: header}); err != nil {
			return err
		}
	}
	for _, request := range requests {
		if err := fileio.WriteJSONLine(out, Message{Kind: "request", Event: journaltext.Shown{Entry: request}}); err != nil {
			return err
		}
	}
	if damage != nil {
		return fault.New(fault.Corrupt, "%w", damage)
	}
	return nil
}

// unhex decodes hexadecimal input and returns other input unchanged. This is unambiguous, because no message begins
// with a hexadecimal digit.
func unhex(data []byte) []byte {
	text, err := textfile.Read(bytes.NewReader(data), payloadBytesMax)
	if err != nil {
		return data
	}
	decoded, err := hex.DecodeString(strings.Join(strings.Fields(text), ""))
	if err != nil {
		return data
	}
	return decoded
}

// Message is a stream message in the form that is printed as JSON.
type Message struct {
	Kind  string `json:"kind"`
	Event any    `json:"event"`
}

// DecodeMessage decodes a fact or a journal message.
func DecodeMessage(data []byte) (Message, error) {
	journal, err := events.DecodeJournal(data)
	if err == nil {
		switch m := journal.(type) {
		case *events.Batch:
			return Message{"batch", shownBatchOf(m)}, nil
		case *events.TagClaimed:
			return Message{"tag", shownTagOf(m)}, nil
		}
	}

	fact, factErr := events.Unmarshal(data)
	if part, ok := fact.(*events.StreamSnapshotPart); ok {
		return Message{part.Kind(), shownPartOf(part)}, nil
	}
	if factErr == nil {
		return Message{fact.Kind(), fact}, nil
	}
	if looksLikeJournal(data) {
		return Message{}, fmt.Errorf("journal message: %w", err)
	}
	return Message{}, fmt.Errorf("message: %w", factErr)
}

// shownPart is a part of a stream's snapshot with its facts decoded.
type shownPart struct {
	*events.StreamSnapshotPart
	Facts []shownKept `json:"facts"`
}

type shownKept struct {
	Sequence uint64 `json:"sequence"`
	Message
	Error string `json:"error,omitempty"` // why Event is missing
}

func shownPartOf(part *events.StreamSnapshotPart) shownPart {
	shown := shownPart{StreamSnapshotPart: part}
	for _, k := range part.Facts {
		kept := shownKept{Sequence: k.Sequence}
		if fact, err := events.Unmarshal(k.Data); err != nil {
			kept.Error = err.Error()
		} else {
			kept.Message = Message{fact.Kind(), fact}
		}
		shown.Facts = append(shown.Facts, kept)
	}
	return shown
}

// looksLikeJournal reports whether the first bytes of a message contain the name of a kind of journal message, "batch"
// or "tag". If a message can be decoded neither as a journal message nor as a fact, this decides which of the two
// errors is reported.
func looksLikeJournal(data []byte) bool {
	head := data[:min(len(data), 16)]
	return bytes.Contains(head, []byte("batch")) || bytes.Contains(head, []byte("\xa3tag"))
}

type shownBatch struct {
	Tag     events.Tag          `json:"tag"`
	First   uint32              `json:"first"`
	Count   int                 `json:"count"`
	Before  events.Chain        `json:"chain_before"`
	Safe    events.Position     `json:"safe"`
	End     events.Mark         `json:"end"`
	Entries []journaltext.Shown `json:"entries"`
}

type shownTag struct {
	Tag             events.Tag       `json:"tag"`
	Reason          events.TagReason `json:"reason"`
	Site            string           `json:"site"`
	Node            string           `json:"node"`
	Incarnation     string           `json:"incarnation"`
	Predecessor     events.Mark      `json:"predecessor"`
	PredecessorSite string           `json:"predecessor_site"`
	Mark            events.Mark      `json:"mark"`
}

func shownTagOf(t *events.TagClaimed) shownTag {
	return shownTag{
		Tag: t.Tag, Reason: t.Reason, Site: t.Site, Node: t.Node, Incarnation: t.Incarnation,
		Predecessor: t.Predecessor, PredecessorSite: t.PredecessorSite, Mark: t.Mark,
	}
}

func shownBatchOf(b *events.Batch) shownBatch {
	shown := shownBatch{
		Tag: b.Tag, First: b.First, Count: len(b.Entries), Before: b.Before, Safe: b.Safe, End: b.End,
		Entries: make([]journaltext.Shown, 0, len(b.Entries)),
	}
	for i, e := range b.Entries {
		shown.Entries = append(shown.Entries, journaltext.Shown{Position: b.Position(i), Entry: e})
	}
	return shown
}
