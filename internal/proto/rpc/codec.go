package rpc

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"

	"tidemark/internal/base/fault"
)

// Refusal is the encoding of an error in an answer.
type Refusal struct {
	Code    fault.Code `json:"code"`
	Message string     `json:"message"`
}

func (r *Refusal) err() error { return &fault.Error{Code: r.Code, Message: r.Message} }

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

func decodeRequest[Request any](subject string, body []byte) (Request, error) {
	var request Request
	dec := json.NewDecoder(bytes.NewReader(body))
	dec.DisallowUnknownFields()
	if err := dec.Decode(&request); err != nil {
		return request, fault.New(fault.Usage, "request to %s: %w", subject, err)
	}
	if _, err := dec.Token(); !errors.Is(err, io.EOF) {
		return request, fault.New(fault.Usage, "request to %s: something follows the request", subject)
	}
	return request, nil
}

// encodeAnswer encodes a reply or an error. A reply may be large, so it is encoded only once.
func encodeAnswer(reply any, err error) []byte {
	if err == nil {
		var out []byte
		out, err = json.Marshal(struct {
			Reply any `json:"reply"`
		}{reply})
		if err == nil {
			return out
		}
	}
	out, _ := json.Marshal(errorAnswer{&Refusal{fault.CodeOf(err), err.Error()}}) // strings always encode
	return out
}

// decodeAnswer returns the reply or the error in an answer. A reply may be large, so it is decoded only once.
func decodeAnswer[Reply any](subject string, data []byte) (Reply, error) {
	var none Reply
	var reply *Reply
	answer := struct {
		Error *Refusal `json:"error"`
		Reply **Reply  `json:"reply"` // null clears the outer pointer, a value sets the inner one
	}{Reply: &reply}
	switch err := json.Unmarshal(data, &answer); {
	case err != nil:
		return none, malformed(subject, err)
	case answer.Error != nil:
		return none, answer.Error.err()
	case answer.Reply == nil:
		return none, nil
	case reply == nil:
		return none, malformed(subject, errors.New("it holds neither a reply nor an error"))
	}
	return *reply, nil
}

func malformed(subject string, err error) error {
	return fault.New(fault.Corrupt, "answer to %s: %w", subject, err)
}

// AnsweredError returns the error that a message of a series encodes, or nil if the message is not an error.
func AnsweredError(msg []byte) error {
	var answer errorAnswer
	if len(msg) == 0 || msg[0] != '{' || json.Unmarshal(msg, &answer) != nil || answer.Error == nil {
		return nil //nolint:nilerr // what does not decode is no error message
	}
	return answer.Error.err()
}
