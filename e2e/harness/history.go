package harness

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"tidemark/internal/nbd/nbdclient"
)

// Access is one read or write of one register: a few bytes of an image.
type Access struct {
	Register int
	Write    bool
	Value    uint64 // written; 0 is zeroes
}

// Answer is what came back of an access.
type Answer struct {
	Known bool   // it was answered; a write that was not may have taken effect, or not
	Value uint64 // read
}

// Registers is the sequential specification: each register holds what was written last.
func Registers() porcupine.Model {
	model := porcupine.NondeterministicModel{
		Partition: byRegister,
		Init:      func() []any { return []any{uint64(0)} },
		Step: func(state, input, output any) []any {
			in, out := input.(Access), output.(Answer)
			switch {
			case in.Write && out.Known:
				return []any{in.Value}
			case in.Write:
				return []any{in.Value, state}
			case out.Value == state:
				return []any{state}
			}
			return nil
		},
		DescribeOperation: func(input, output any) string { return fmt.Sprintf("%+v -> %+v", input, output) },
	}
	return model.ToModel()
}

func byRegister(history []porcupine.Operation) [][]porcupine.Operation {
	parts := map[int][]porcupine.Operation{}
	for _, op := range history {
		register := op.Input.(Access).Register
		parts[register] = append(parts[register], op)
	}
	var out [][]porcupine.Operation
	for _, part := range parts {
		out = append(out, part)
	}
	return out
}

// History collects what several clients did. Times are from its beginning, in
// nanoseconds.
type History struct {
	Began time.Time
	mu    sync.Mutex
	Done  []porcupine.Operation
	open  []porcupine.Operation // unanswered writes from before the end of the crash
	Next  uint64                // the next value to be written
}

func (h *History) now() int64 { return time.Since(h.Began).Nanoseconds() }

// value returns one that was never written before.
func (h *History) value() uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.Next++
	return h.Next
}

func (h *History) Add(client int, in Access, out Answer, call int64) {
	op := porcupine.Operation{ClientId: client, Input: in, Output: out, Call: call, Return: h.now()}
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case out.Known:
		h.Done = append(h.Done, op)
	case in.Write:
		h.open = append(h.open, op)
	}
}

// Crashed notes that what was under way has taken effect by now, or never will.
func (h *History) Crashed() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, op := range h.open {
		op.Return = time.Since(h.Began).Nanoseconds()
		h.Done = append(h.Done, op)
	}
	h.open = nil
}

const (
	RegisterBytes = 4096
	// registerStart makes the registers begin and end in the middle of blocks, so that they
	// share them, and one of them in the middle of an object's boundary.
	registerStart = 1<<20 - 6*RegisterBytes - 1536
	RegisterCount = 8
)

func RegisterOffset(register int) uint64 { return registerStart + uint64(register)*RegisterBytes }

var ErrMixed = errors.New("a register holds parts of several writes")

// fillRegister writes a value over a whole register.
func fillRegister(p []byte, value uint64) {
	for i := 0; i < len(p); i += 8 {
		binary.BigEndian.PutUint64(p[i:], value)
	}
}

// ReadRegister returns the one value that a register holds.
func ReadRegister(p []byte) (uint64, error) {
	value := binary.BigEndian.Uint64(p)
	for i := 0; i < len(p); i += 8 {
		if other := binary.BigEndian.Uint64(p[i:]); other != value {
			return 0, fmt.Errorf("%w: %d at byte 0 and %d at byte %d", ErrMixed, value, other, i)
		}
	}
	return value, nil
}

// write writes one value to n neighbouring registers in one request.
func (h *History) write(ctx context.Context, client int, conn *nbdclient.Conn, first, n int) error {
	p := make([]byte, n*RegisterBytes)
	value := h.value()
	fillRegister(p, value)
	call := h.now()
	err := conn.WriteAt(ctx, p, RegisterOffset(first), value%16 == 0)
	for r := first; r < first+n; r++ {
		h.Add(client, Access{Register: r, Write: true, Value: value}, Answer{Known: err == nil}, call)
	}
	return err
}

// Clear makes a register zeroes.
func (h *History) Clear(ctx context.Context, client int, conn *nbdclient.Conn, register int, trim bool) error {
	do := conn.Zero
	if trim {
		do = conn.Trim
	}
	call := h.now()
	err := do(ctx, RegisterOffset(register), RegisterBytes, false)
	h.Add(client, Access{Register: register, Write: true}, Answer{Known: err == nil}, call)
	return err
}

// Read reads one register.
func (h *History) Read(ctx context.Context, client int, conn *nbdclient.Conn, register int) error {
	p := make([]byte, RegisterBytes)
	call := h.now()
	if err := conn.ReadAt(ctx, p, RegisterOffset(register)); err != nil {
		return err
	}
	value, err := ReadRegister(p)
	if err != nil {
		return err
	}
	h.Add(client, Access{Register: register}, Answer{Known: true, Value: value}, call)
	return nil
}

const (
	LinearClients = 6
	CheckTimeout  = 60 * time.Second
)

func ReadAll(t *testing.T, s *Site, image string, h *History) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), WaitTimeout)
	defer cancel()
	conn := s.Dial(image)
	defer HangUp(conn)
	for r := range RegisterCount {
		if err := h.Read(ctx, 0, conn, r); err != nil {
			t.Fatal(err)
		}
	}
}

// Anything is one random access.
func (h *History) Anything(ctx context.Context, random *rand.Rand, client int, conn *nbdclient.Conn) error {
	register := random.IntN(RegisterCount)
	switch random.IntN(10) {
	case 0:
		return h.Clear(ctx, client, conn, register, true)
	case 1:
		return h.Clear(ctx, client, conn, register, false)
	case 2, 3, 4:
		return h.write(ctx, client, conn, register, 1)
	case 5:
		first := random.IntN(RegisterCount - 1)
		return h.write(ctx, client, conn, first, 2+random.IntN(RegisterCount-first-1))
	}
	return h.Read(ctx, client, conn, register)
}
