package rpc

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"io"
	"reflect"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/events"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/prose"
)

// A request announces the exchange by listing its [options] in exchangeHeader. Each message of the response then names
// its [frameKind] in frameHeader.
const (
	exchangeHeader = "Tidemark-Exchange"
	frameHeader    = "Tidemark-Frame"
)

// An option is a feature that a caller requests beyond a single answer.
type option string

const (
	optionTake     option = "take"     // execute the request only after controlGo
	optionProgress option = "progress" // report on long work
	optionParts    option = "parts"    // split an answer that is large
	optionPaced    option = "paced"    // send each part of a series but the first only after controlNext
)

// options are the options of one request. A plain request has none. A service ignores unknown ones.
type options []option

func (o options) has(one option) bool { return slices.Contains(o, one) }

// announce lists the options in a request's header.
func (o options) announce(header nats.Header) {
	for _, one := range o {
		header.Add(exchangeHeader, string(one))
	}
}

// announcedOptions reverses [options.announce].
func announcedOptions(header nats.Header) (opts options) {
	for _, one := range header.Values(exchangeHeader) {
		opts = append(opts, option(one))
	}
	return opts
}

type frameKind string

const (
	frameTaken    frameKind = "taken"    // a member has the request, and waits for controlGo
	frameReturned frameKind = "returned" // the member stopped before controlGo came; the data is its pace subject
	frameProgress frameKind = "progress" // the data is a [Progress]
	framePart     frameKind = "part"     // a piece of the answer, or a message of a series
	frameEnd      frameKind = "end"      // the answer, or its last piece
)

// A frame is one message from a service to a caller.
type frame struct {
	kind frameKind
	pace string // where the service waits for a control message, if it does
	data []byte
}

func (f frame) message() nats.Msg {
	return nats.Msg{Header: nats.Header{frameHeader: {string(f.kind)}}, Reply: f.pace, Data: f.data}
}

// frameOf reverses [frame.message]. A message that names no kind is the bare answer to a plain request.
func frameOf(msg *nats.Msg) frame {
	kind := frameKind(msg.Header.Get(frameHeader))
	return frame{kind: cmp.Or(kind, frameEnd), pace: msg.Reply, data: msg.Data}
}

// The control messages that a caller sends to a frame's pace subject.
const (
	controlGo   = ""     // execute the request
	controlNext = "next" // send one more part
	controlHold = "hold" // keep-alive: the caller wants no part yet
)

// PaceSubjects matches the subjects at which a service waits for control messages. They lie outside the service's
// inbox, so that a caller can be permitted to send control messages and nothing else.
const PaceSubjects = "tidemark.pace.*"

// PaceSubject returns a new subject that matches [PaceSubjects]. Most users may publish to all of them, so one must not
// follow from another.
func PaceSubject() string { return strings.TrimSuffix(PaceSubjects, "*") + rand.Text() }

// Progress is the progress of a sync or of another long request.
type Progress struct {
	Objects      uint64 `json:"objects"`
	ObjectsTotal uint64 `json:"objects_total"`
	Bytes        uint64 `json:"bytes"`
	// BytesTotal is how many bytes were left to copy when the copying began or resumed, or zero if unknown.
	BytesTotal uint64 `json:"bytes_total,omitempty"`
	// Rate is in bytes per second, over the last few seconds.
	Rate float64 `json:"rate,omitempty"`
	// SecondsLeft is how long the rest takes at that rate; zero if that is not known.
	SecondsLeft float64 `json:"seconds_left,omitempty"`
}

// Refusal is the encoding of an error in an answer.
type Refusal struct {
	Code    fault.Code   `json:"code"`
	Message prose.Text   `json:"message"`
	Reason  fault.Reason `json:"reason,omitempty"`
}

func (r *Refusal) err() error {
	return &fault.Error{Code: r.Code, Reason: r.Reason, Message: r.Message}
}

// errorAnswer is the answer to a request that failed.
type errorAnswer struct {
	Error *Refusal `json:"error"`
}

func encodeRequest(request any) ([]byte, error) {
	body, err := json.Marshal(request)
	if err != nil {
		return nil, fault.New(fault.Internal, "encode request: %w", err)
	}
	return body, nil
}

func decodeRequest(subject string, body []byte, request any) error {
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.DisallowUnknownFields()
	if err := dec.Decode(request); err != nil {
		return fault.New(fault.Usage, "request to %s: %w", subject, err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return fault.New(fault.Usage, "request to %s: something follows the request", subject)
	}
	return nil
}

// encodeAnswer encodes a reply or an error for a caller of a level. A reply may be large, so it is encoded only once.
func encodeAnswer(reply any, err error, caller events.Level) []byte {
	marshal := json.Marshal // a plain NATS client also gets rendered texts
	if caller >= events.LevelCommands {
		marshal = prose.Marshal
	}
	if err == nil {
		var out []byte
		out, err = marshal(struct {
			Reply any `json:"reply"`
		}{reply})
		if err == nil {
			return out
		}
	}
	refusal := &Refusal{Code: fault.CodeOf(err), Message: prose.Of(err), Reason: fault.ReasonOf(err)}
	out, _ := marshal(errorAnswer{refusal}) // strings always encode
	return out
}

// tooLarge returns the error answer that a service sends in place of an answer that exceeds one message.
func tooLarge(subject string) []byte {
	err := fault.New(fault.Internal, "the answer to %s is too large: %w", subject, nats.ErrMaxPayload)
	return encodeAnswer(nil, err.Because(fault.TooLarge), events.LevelOldest)
}

// isTooLarge recognises the answers of [tooLarge], without decoding a reply.
func isTooLarge(answer []byte) bool {
	return bytes.HasPrefix(answer, []byte(`{"error":`)) && fault.ReasonOf(AnsweredError(answer)) == fault.TooLarge
}

// decodeAnswer returns the error in an answer, or stores its reply in what reply points to. A reply may be large, so it is
// decoded only once.
func decodeAnswer(subject string, data []byte, reply any) error {
	answer := struct {
		Error *Refusal   `json:"error"`
		Reply replyField `json:"reply"`
	}{Reply: replyField{into: reply}}
	switch err := json.Unmarshal(data, &answer); {
	case err != nil:
		reflect.ValueOf(reply).Elem().SetZero()
		return malformed(subject, err)
	case answer.Error != nil:
		return answer.Error.err()
	case !answer.Reply.present:
		return malformed(subject, errors.New("it holds neither a reply nor an error"))
	}
	return nil
}

// replyField tells a reply that is null from none.
type replyField struct {
	into    any
	present bool
}

func (f *replyField) UnmarshalJSONFrom(dec *jsontext.Decoder) error {
	f.present = true
	return jsonv2.UnmarshalDecode(dec, f.into)
}

func malformed(subject string, err error) error {
	return fault.New(fault.Corrupt, "answer to %s: %w", subject, err)
}

// AnsweredError returns the error that a message of a series encodes, or nil if the message is not an error.
func AnsweredError(msg []byte) error {
	if len(msg) == 0 || msg[0] != '{' {
		return nil
	}
	var answer errorAnswer
	if json.Unmarshal(msg, &answer) != nil || answer.Error == nil {
		return nil //nolint:nilerr // a message that does not decode is not an error
	}
	return answer.Error.err()
}
