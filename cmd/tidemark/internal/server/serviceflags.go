package server

import (
	"fmt"
	"math"
	"time"

	"github.com/spf13/pflag"

	"tidemark/cmd/tidemark/internal/flagvalue"
	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/internal/stream/frontlog"
	"tidemark/services/journal"
	"tidemark/services/notifier/webhook"
)

// journalFlags are the flags of serve that configure journals.
type journalFlags struct {
	settings            journal.Settings
	flushBytes, payload flagvalue.Size
	checkpointBytes     flagvalue.Size
	lagBytes            flagvalue.LagBytes
	lagAge              flagvalue.LagDuration
	frontLog            frontMode
}

func (j *journalFlags) register(f *pflag.FlagSet) {
	j.settings = journal.DefaultSettings()
	j.flushBytes = flagvalue.Size(j.settings.FlushBytes)
	j.payload = flagvalue.Size(j.settings.PayloadBytes)
	f.Var(&j.flushBytes, "journal-flush-bytes", "size at which a batch of entries is sent, up to 512KiB")
	f.IntVar(&j.settings.FlushEntries, "journal-flush-entries", j.settings.FlushEntries, "number of entries at which a waiting batch is sent; 0: no limit")
	flagvalue.DurationVar(f, &j.settings.FlushAge, "journal-flush-age", j.settings.FlushAge, "how long a batch waits for more entries; 0: not at all")
	f.BoolVar(&j.settings.WritethroughUntilFlush, "journal-writethrough-until-flush", j.settings.WritethroughUntilFlush,
		"ignore --journal-flush-age until a guest has sent its first flush")
	f.IntVar(&j.settings.MaxInFlight, "journal-max-in-flight", j.settings.MaxInFlight, "batches in flight for each journal; must be 1")
	f.Var(&j.payload, "journal-max-payload", "maximum data in one entry, from 512 to 256KiB; longer writes are split")
	j.checkpointBytes = flagvalue.Size(j.settings.CheckpointBytes)
	flagvalue.DurationVar(f, &j.settings.CheckpointAge, "journal-checkpoint-age", j.settings.CheckpointAge, "maximum time between checkpoints, which sync the images' files")
	f.Var(&j.checkpointBytes, "journal-checkpoint-bytes", "maximum journal data between checkpoints; a restart replays it")
	j.frontLog = frontMode(frontlog.Answers)
	f.Var(&j.frontLog, "front-log", "which requests are answered from the front log, a small file beside each busy journal, without waiting for NATS: off (none), flushes, or answers (flushes and writes)")
	f.Var(&j.lagBytes, "journal-lag-bytes", "lag at which a replica is disconnected, or never (default: three quarters of the journal's limit)")
	f.Var(&j.lagAge, "journal-lag-age", "how long a lagging replica may make no progress before it is disconnected, or never (default: 168h)")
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

// webhookFlags are the flags of serve that configure the notifier's webhooks.
type webhookFlags struct {
	urls       []string
	secretFile string
	config     webhook.Config
}

func (w *webhookFlags) register(f *pflag.FlagSet) {
	w.config.GiveUp = webhook.DefaultGiveUp
	f.StringArrayVar(&w.urls, "webhook", nil, "`URL` that receives lifecycle events by POST, may be repeated; @FILE reads URLs from a file, which keeps them out of the process list")
	f.StringVar(&w.secretFile, "webhook-secret-file", "", "`file` with the signing secret: whsec_ and the base64 of 24 to 64 random bytes; one line for each secret during rotation")
	f.BoolVar(&w.config.AllowPrivate, "webhook-allow-private", false, "allow webhook URLs with plain http, in private networks and on this host")
	flagvalue.DurationVar(f, &w.config.GiveUp, "webhook-give-up", w.config.GiveUp, "how long to retry an event before it is kept as undelivered (a dead letter)")
}

// check validates the flags and completes the configuration.
func (w *webhookFlags) check() error {
	if len(w.urls) == 0 {
		return nil
	}
	names := map[string]bool{}
	urls, err := expandURLs("webhook", w.urls)
	if err != nil {
		return err
	}
	for _, raw := range urls {
		e, err := webhook.ParseEndpoint(raw, w.config.AllowPrivate)
		if err != nil {
			return fault.New(fault.Usage, "--webhook: %w", err)
		}
		if names[e.Name] {
			return fault.New(fault.Usage, "--webhook: a URL at %s is given twice", e.Host)
		}
		names[e.Name] = true
		w.config.Endpoints = append(w.config.Endpoints, e)
	}
	if w.config.GiveUp <= 0 {
		return fault.New(fault.Usage, "--webhook-give-up %s: it must be more than zero", w.config.GiveUp)
	}
	if w.secretFile == "" {
		return fault.New(fault.Usage, "--webhook needs --webhook-secret-file: make one with `(umask 077; echo whsec_$(head -c 32 /dev/urandom | base64) > FILE)`")
	}
	return w.readSecrets()
}

func (w *webhookFlags) readSecrets() error {
	text, err := fileio.ReadSecret(w.secretFile)
	if err == nil {
		w.config.Secrets, err = webhook.ParseSecrets([]byte(text))
	}
	if err != nil {
		return fault.New(fault.Usage, "--webhook-secret-file %s: %w", w.secretFile, err)
	}
	return nil
}
