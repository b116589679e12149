package rpc

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
)

// IsUnknownField reports whether a service has refused a request for a field that its release does not know.
func IsUnknownField(err error) bool {
	return err != nil && fault.CodeOf(err) == fault.Usage && strings.Contains(err.Error(), "json: unknown field")
}

var hasSnapshots = regexp.MustCompile(`" has \S+ snapshots?$`)

// reasonInText derives the machine-readable reason of an error from its message, or returns "". Releases up to 0.5.0
// send only the message.
func (r *Refusal) reasonInText() fault.Reason {
	switch text := r.Message; {
	case strings.Contains(text, "as far as this node knows: the site has no quorum"):
		return fault.Stale
	case r.Code == fault.Busy && hasSnapshots.MatchString(text):
		return fault.HasSnapshots
	case r.Code == fault.Usage && strings.HasSuffix(text, "its content cannot be read"):
		return fault.UnreadableToken
	case r.Code == fault.Internal && strings.HasPrefix(text, "the answer to ") && strings.Contains(text, " is too large: "):
		return fault.TooLarge
	}
	return ""
}

// The rest of this file supports release 0.1.0, which has the same frames in another format. A request has a header for each
// option, and the kind of a message follows from those options and from its shape:
//
//	taken     an empty message with a reply subject
//	returned  the pace subject in legacyTakeHeader
//	progress  {"progress":…}
//	part      the data; with optionParts, after legacyMore
//	end       the data; with optionParts, after legacyLast
//
// Without options that leaves the bare answer, which is what a plain NATS request expects.
const (
	legacyTakeHeader = "Tidemark-Take"
	legacyMore       = 'm'
	legacyLast       = 'e'
)

type legacyHeader struct {
	option option
	name   string
}

func legacyHeaders() [4]legacyHeader {
	return [...]legacyHeader{
		{optionTake, legacyTakeHeader},
		{optionProgress, "Tidemark-Progress"},
		{optionParts, "Tidemark-Parts"},
		{optionPaced, "Tidemark-Paced"},
	}
}

// setLegacyOptions sets a header for each option.
func setLegacyOptions(header nats.Header, opts options) {
	for _, h := range legacyHeaders() {
		if opts.has(h.option) {
			header.Set(h.name, "yes")
		}
	}
}

// legacyOptions reverses [setLegacyOptions].
func legacyOptions(header nats.Header) (opts options) {
	for _, h := range legacyHeaders() {
		if header.Get(h.name) != "" {
			opts = append(opts, h.option)
		}
	}
	return opts
}

// legacyMessage encodes a frame of an answer in the format of release 0.1.0, which has no header for the frame's kind.
// opts are the options of the request.
func legacyMessage(f frame, opts options) nats.Msg {
	data := f.data
	switch {
	case f.kind == frameReturned:
		return nats.Msg{Header: nats.Header{legacyTakeHeader: {string(data)}}}
	case f.kind == frameProgress:
		data = slices.Concat([]byte(`{"progress":`), data, []byte(`}`))
	case f.kind == framePart && opts.has(optionParts):
		data = append([]byte{legacyMore}, data...)
	case f.kind == frameEnd && opts.has(optionParts):
		data = append([]byte{legacyLast}, data...)
	}
	return nats.Msg{Reply: f.pace, Data: data}
}

// legacyFrame decodes a message of an answer in the format of release 0.1.0. That format does not name the frame's
// kind, so the kind is inferred from the message's shape and from opts, the options of the request. A service that
// ignores the options sends the bare answer, which counts as an end frame.
func legacyFrame(msg *nats.Msg, opts options) frame {
	data := msg.Data
	switch {
	case opts.has(optionTake) && msg.Header.Get(legacyTakeHeader) != "":
		return frame{kind: frameReturned, data: []byte(msg.Header.Get(legacyTakeHeader))}
	case opts.has(optionTake) && msg.Reply != "":
		return frame{kind: frameTaken, pace: msg.Reply}
	case opts.has(optionParts) && len(data) > 0 && data[0] == legacyMore:
		return frame{kind: framePart, data: data[1:]}
	case opts.has(optionParts) && len(data) > 0 && data[0] == legacyLast:
		return frame{kind: frameEnd, data: data[1:]}
	case opts.has(optionPaced) && AnsweredError(data) == nil:
		return frame{kind: framePart, pace: msg.Reply, data: data}
	case opts.has(optionProgress):
		var wrapped struct {
			Progress *json.RawMessage `json:"progress"`
		}
		if json.Unmarshal(data, &wrapped) == nil && wrapped.Progress != nil {
			return frame{kind: frameProgress, data: *wrapped.Progress}
		}
	}
	return frame{kind: frameEnd, data: data}
}
