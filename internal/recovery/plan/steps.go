package plan

import (
	"slices"
	"sync"
	"time"

	"tidemark/internal/base/prose"
)

// Step is one thing that a run has done.
type Step struct {
	Name    string     `json:"name"`
	Guest   string     `json:"guest,omitempty"`
	Began   time.Time  `json:"began"`
	Seconds float64    `json:"seconds"`
	Error   prose.Text `json:"error,omitempty"`
	// Output is the end of what a program has printed.
	Output string `json:"output,omitempty"`
}

// Log collects the steps of a run. It is safe for concurrent use, and its zero value is ready.
type Log struct {
	// Began and Ended, if set, are told of each step, never concurrently.
	Began, Ended func(Step)

	mu    sync.Mutex
	steps []Step
}

// Do runs and records a step. guest is empty for a step of the whole run.
func (l *Log) Do(name, guest string, step func() error) error {
	return l.doWithOutput(name, guest, func() (string, error) { return "", step() })
}

func (l *Log) doWithOutput(name, guest string, step func() (string, error)) error {
	i := l.begin(name, guest)
	output, err := step()
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.steps[i]
	s.Seconds = time.Since(s.Began).Seconds()
	s.Output = output
	if err != nil {
		s.Error = prose.Of(err)
	}
	if l.Ended != nil {
		l.Ended(*s)
	}
	return err
}

func (l *Log) begin(name, guest string) (index int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := Step{Name: name, Guest: guest, Began: time.Now()}
	l.steps = append(l.steps, s)
	if l.Began != nil {
		l.Began(s)
	}
	return len(l.steps) - 1
}

// Steps returns the steps in the order in which they began.
func (l *Log) Steps() []Step {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.steps)
}
