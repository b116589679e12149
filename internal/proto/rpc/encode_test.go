package rpc

import (
	"errors"
	"testing"

	"tidemark/internal/base/fault"
)

// An answer decodes to a reply, even an empty one, or to an error, and never to both.
func TestEncode(t *testing.T) {
	type pool struct {
		Name string `json:"pool"`
	}
	for _, c := range []struct {
		reply any
		err   error
		want  string
	}{
		{pool{"a<b"}, nil, `{"reply":{"pool":"a\u003cb"}}`},
		{struct{}{}, nil, `{"reply":{}}`},
		{[]pool(nil), nil, `{"reply":null}`},
		{nil, nil, `{"reply":null}`},
		{pool{}, fault.New(fault.Busy, "no"), `{"error":{"code":"busy","message":"no"}}`},
		{nil, errors.New("broken"), `{"error":{"code":"internal","message":"broken"}}`},
		{func() {}, nil, `{"error":{"code":"internal","message":"json: unsupported type: func()"}}`},
	} {
		if got := string(encodeAnswer(c.reply, c.err)); got != c.want {
			t.Errorf("%T, %v: %s, want %s", c.reply, c.err, got, c.want)
		}
	}
}

// A null reply is an empty one, and a missing reply is an error.
func TestDecodeAnswer(t *testing.T) {
	for data, want := range map[string]int{`{"reply":7}`: 7, `{"reply":null}`: 0, `{"more":1,"reply":7}`: 7} {
		if got, err := decodeAnswer[int]("test", []byte(data)); err != nil || got != want {
			t.Errorf("%s: %d, %v", data, got, err)
		}
	}
	for _, data := range []string{``, `{}`, `null`, `7`, `{"reply":"7"}`, `{"reply":7`} {
		if _, err := decodeAnswer[int]("test", []byte(data)); fault.CodeOf(err) != fault.Corrupt {
			t.Errorf("%s: %v", data, err)
		}
	}
}
