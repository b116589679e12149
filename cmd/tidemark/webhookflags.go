package main

import (
	"errors"
	"io/fs"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/textfile"
	"tidemark/services/notifier/webhook"
)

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
	f.BoolVar(&w.config.AllowPrivate, "webhook-allow-private", false, "allow webhooks in private networks and on this host, and http")
	DurationVar(f, &w.config.GiveUp, "webhook-give-up", w.config.GiveUp, "how long a delivery is tried before it is a dead letter")
}

// check validates the flags and completes the configuration.
func (w *webhookFlags) check() error {
	if len(w.urls) == 0 {
		return nil
	}
	names := map[string]bool{}
	urls, err := w.expandURLs()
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

// secretBytesMax is far above the size of several secrets.
const secretBytesMax = 4 << 10

func (w *webhookFlags) readSecrets() error {
	text, err := ReadSecret(w.secretFile)
	if err == nil {
		w.config.Secrets, err = webhook.ParseSecrets([]byte(text))
	}
	if err != nil {
		return fault.New(fault.Usage, "--webhook-secret-file %s: %w", w.secretFile, err)
	}
	return nil
}

// expandURLs returns the URLs of --webhook, with each @FILE replaced by its content. Files keep secret URLs out of the
// process list.
func (w *webhookFlags) expandURLs() ([]string, error) {
	var urls []string
	for _, given := range w.urls {
		file, isFile := strings.CutPrefix(given, "@")
		if !isFile {
			urls = append(urls, given)
			continue
		}
		text, err := ReadSecret(file)
		if err != nil {
			return nil, fault.New(fault.Usage, "--webhook @%s: %w", file, err)
		}
		urls = append(urls, strings.Fields(text)...)
	}
	return urls, nil
}

// ReadSecret reads a text file, and rejects it if all users have access to it. Its errors do not include the path.
func ReadSecret(name string) (string, error) {
	f, err := os.Open(name)
	if err != nil {
		return "", WithoutPath(err)
	}
	defer func() { _ = f.Close() }() // read-only
	info, err := f.Stat()
	if err != nil {
		return "", WithoutPath(err)
	}
	if info.Mode().Perm()&0o007 != 0 {
		return "", errors.New("it can be read by everybody: chmod 600 it")
	}
	return textfile.Read(f, secretBytesMax)
}

// WithoutPath returns the cause of an [fs.PathError], for a message that names the file itself.
func WithoutPath(err error) error {
	if at := (*fs.PathError)(nil); errors.As(err, &at) {
		return at.Err
	}
	return err
}
