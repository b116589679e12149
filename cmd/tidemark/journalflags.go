package main

import (
	"fmt"
	"math"
	"time"

	"github.com/spf13/pflag"

	"tidemark/internal/status/overview"
	"tidemark/internal/stream/frontlog"
	"tidemark/services/journal"
)

// journalFlags are the flags of serve that configure journals.
type journalFlags struct {
	settings            journal.Settings
	flushBytes, payload Size
	checkpointBytes     Size
	lagBytes            LagBytes
	lagAge              LagDuration
	frontLog            frontMode
}

func (j *journalFlags) register(f *pflag.FlagSet) {
	j.settings = journal.DefaultSettings()
	j.flushBytes, j.payload = Size(j.settings.FlushBytes), Size(j.settings.PayloadBytes)
	f.Var(&j.flushBytes, "journal-flush-bytes", "size at which a batch of entries is sent, up to 512KiB")
	f.IntVar(&j.settings.FlushEntries, "journal-flush-entries", j.settings.FlushEntries, "number of entries at which a waiting batch is sent; 0: no limit")
	DurationVar(f, &j.settings.FlushAge, "journal-flush-age", j.settings.FlushAge, "how long a batch waits for more entries; 0: not at all")
	f.BoolVar(&j.settings.WritethroughUntilFlush, "journal-writethrough-until-flush", j.settings.WritethroughUntilFlush,
		"send batches without waiting until a client's first flush")
	f.IntVar(&j.settings.MaxInFlight, "journal-max-in-flight", j.settings.MaxInFlight, "batches in flight for each journal; must be 1")
	f.Var(&j.payload, "journal-max-payload", "maximum data in one entry, from 512 to 256KiB; longer writes are split")
	j.checkpointBytes = Size(j.settings.CheckpointBytes)
	DurationVar(f, &j.settings.CheckpointAge, "journal-checkpoint-age", j.settings.CheckpointAge, "maximum time between checkpoints")
	f.Var(&j.checkpointBytes, "journal-checkpoint-bytes", "maximum journal data between checkpoints; a restart replays it")
	j.frontLog = frontMode(frontlog.Answers)
	f.Var(&j.frontLog, "front-log", "what a small file beside each busy journal answers without waiting for NATS: off, flushes, or answers (writes too)")
	f.Var(&j.lagBytes, "journal-lag-bytes", "lag at which a replica is disconnected, or never (default: three quarters of the journal's limit)")
	f.Var(&j.lagAge, "journal-lag-age", "time without a commit after which a replica is disconnected, or never (default: 168h)")
}

// check copies the flags into the settings and validates them.
func (j *journalFlags) check() error {
	j.settings.FlushBytes = int(min(j.flushBytes, math.MaxInt32))
	j.settings.PayloadBytes = int(min(j.payload, math.MaxInt32))
	j.settings.CheckpointBytes = uint64(j.checkpointBytes)
	// Apply the values one by one to valid defaults, so that an error can name its flag.
	s := journal.DefaultSettings()
	for _, step := range []struct {
		flag string
		take func()
	}{
		{"flush-bytes", func() { s.FlushBytes = j.settings.FlushBytes }},
		{"flush-entries", func() { s.FlushEntries = j.settings.FlushEntries }},
		{"flush-age", func() { s.FlushAge = j.settings.FlushAge }},
		{"max-in-flight", func() { s.MaxInFlight = j.settings.MaxInFlight }},
		{"max-payload", func() { s.PayloadBytes = j.settings.PayloadBytes }},
		{"checkpoint-age", func() { s.CheckpointAge = j.settings.CheckpointAge }},
		{"checkpoint-bytes", func() { s.CheckpointBytes = j.settings.CheckpointBytes }},
	} {
		step.take()
		if err := s.Check(); err != nil {
			return fmt.Errorf("--journal-%s: %w", step.flag, err)
		}
	}
	return j.settings.Check()
}

func (j *journalFlags) lag() journal.LagLimits {
	return journal.LagLimits{Bytes: int64(j.lagBytes), Age: time.Duration(j.lagAge)}
}

// frontMode is the value of --front-log.
type frontMode frontlog.Mode

// Set implements pflag.Value.
func (m *frontMode) Set(text string) error {
	mode, err := frontlog.ParseMode(text)
	if err == nil {
		*m = frontMode(mode)
	}
	return err
}

// String implements pflag.Value.
func (m *frontMode) String() string { return string(*m) }

// Type implements pflag.Value.
func (m *frontMode) Type() string { return "mode" }

// Never is the value that turns a limit off.
const Never = "never"

// LagBytes is a flag for a size or [Never], which is stored as -1. Zero selects the default.
type LagBytes int64

// Set implements pflag.Value.
func (l *LagBytes) Set(text string) error {
	if text == Never {
		*l = -1
		return nil
	}
	v, err := ParseSize(text)
	if err == nil {
		*l = LagBytes(v)
	}
	return err
}

// String implements pflag.Value.
func (l *LagBytes) String() string {
	switch {
	case *l < 0:
		return Never
	case *l == 0:
		return ""
	}
	return overview.Size(uint64(*l))
}

// Type implements pflag.Value.
func (l *LagBytes) Type() string { return "size" }

// LagDuration is a flag for a duration or [Never], which is stored as -1. Zero selects the default.
type LagDuration time.Duration

// Set implements pflag.Value.
func (l *LagDuration) Set(text string) error {
	if text == Never {
		*l = -1
		return nil
	}
	v, err := ParseDuration(text)
	if err != nil || v <= 0 {
		return fmt.Errorf("duration %q: write it like 90m, 48h or 7d, or never", text)
	}
	*l = LagDuration(v)
	return nil
}

// String implements pflag.Value.
func (l *LagDuration) String() string {
	switch {
	case *l < 0:
		return Never
	case *l == 0:
		return ""
	}
	return time.Duration(*l).String()
}

// Type implements pflag.Value.
func (l *LagDuration) Type() string { return "duration" }
