package rpc

import (
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"
)

// A request announces the exchange by listing its [terms] in exchangeHeader. Each message of the
// response then names its [frameKind] in frameHeader.
const (
	exchangeHeader = "Tidemark-Exchange"
	frameHeader    = "Tidemark-Frame"
)

// A term is something that an asker wants beside one answer.
type term string

const (
	termTake     term = "take"     // execute the request only after wordGo
	termProgress term = "progress" // report on long work
	termParts    term = "parts"    // split an answer that is large
	termPaced    term = "paced"    // send each part of a series but the first only after wordNext
)

// terms are those of one request. A plain request has none. A service ignores those that it does not know.
type terms []term

func (t terms) has(one term) bool { return slices.Contains(t, one) }

// announce lists the terms in a request's header.
func (t terms) announce(header nats.Header) {
	for _, one := range t {
		header.Add(exchangeHeader, string(one))
	}
}

// announcedTerms returns what [terms.announce] has listed.
func announcedTerms(header nats.Header) (t terms) {
	for _, one := range header.Values(exchangeHeader) {
		t = append(t, term(one))
	}
	return t
}

type frameKind string

const (
	frameTaken    frameKind = "taken"    // a member has the request, and waits for wordGo
	frameReturned frameKind = "returned" // it stopped before that came; the data is its pace subject
	frameProgress frameKind = "progress" // the data is a [Progress]
	framePart     frameKind = "part"     // a piece of the answer, or a message of a series
	frameEnd      frameKind = "end"      // the answer, or its last piece
)

// A frame is one message from a service to an asker.
type frame struct {
	kind frameKind
	pace string // where the service waits for the asker's word, if it does
	data []byte
}

func (f frame) message() nats.Msg {
	return nats.Msg{Header: nats.Header{frameHeader: {string(f.kind)}}, Reply: f.pace, Data: f.data}
}

// frameOf reverses [frame.message]. It reports false for a message that names no kind.
func frameOf(msg *nats.Msg) (frame, bool) {
	kind := frameKind(msg.Header.Get(frameHeader))
	return frame{kind: kind, pace: msg.Reply, data: msg.Data}, kind != ""
}

// What an asker says to a frame's pace subject.
const (
	wordGo   = ""     // execute the request
	wordNext = "next" // send one more part
	wordHold = "hold" // the asker is still there, and wants nothing yet
)

// PaceSubjects matches where a service waits for an asker's word. They lie outside the
// service's inbox, so that an asker can be allowed to say its word and to answer nothing else.
const PaceSubjects = "tidemark.pace.*"

// PaceSubject returns a new one of [PaceSubjects].
func PaceSubject() string { return strings.TrimSuffix(PaceSubjects, "*") + nuid.Next() }

// Progress tells how far a sync has come.
type Progress struct {
	Objects      uint64 `json:"objects"`
	ObjectsTotal uint64 `json:"objects_total"`
	Bytes        uint64 `json:"bytes"`
	// BytesTotal is how many bytes there were to copy when the copying began or went on;
	// zero if that is not known.
	BytesTotal uint64 `json:"bytes_total,omitempty"`
	// Rate is in bytes per second, over the last few seconds.
	Rate float64 `json:"rate,omitempty"`
	// SecondsLeft is how long the rest takes at that rate; zero if that is not known.
	SecondsLeft float64 `json:"seconds_left,omitempty"`
}
