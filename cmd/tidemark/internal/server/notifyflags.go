package server

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/services/notifier/notify"
	"tidemark/services/notifier/notify/receiver"
)

// notifyFlags are the flags of serve that configure messages for people.
type notifyFlags struct {
	receivers, heartbeats []string
	config                notify.Config
	doubts                doubts
}

func (n *notifyFlags) register(f *pflag.FlagSet) {
	f.StringArrayVar(&n.receivers, "notify", nil, "`URL` that gets a message when a problem begins or ends: smtp://, smtps://, ntfy+https:// or slack+https://; may be repeated; @FILE reads URLs from a file")
	f.StringArrayVar(&n.heartbeats, "heartbeat", nil, "`URL` that gets a GET each minute while nothing is critical and messages can be delivered; may be repeated; @FILE reads URLs from a file")
}

// check parses the values of --notify and --heartbeat, and fails for an invalid URL among them. A problem with an @FILE
// is only recorded in n.doubts, which a starting process logs as warnings, because the problem must not keep the site
// from serving its guests.
func (n *notifyFlags) check() (err error) {
	if n.config.Receivers, err = receiver.NewList("--notify", n.receivers, receiver.Parse); err == nil {
		n.config.Heartbeats, err = receiver.NewList("--heartbeat", n.heartbeats, receiver.ParseHeartbeat)
	}
	if err != nil {
		return fault.New(fault.Usage, "%w", err)
	}
	for _, list := range []*receiver.List{n.config.Receivers, n.config.Heartbeats} {
		_, problems := list.Read()
		for _, p := range problems {
			n.doubts = append(n.doubts, fmt.Errorf("%s: %w", p.Name, p.Err))
		}
	}
	return nil
}

// expandURLs returns the values of a flag, with each @FILE replaced by the URLs in it. Files keep secret URLs out of the
// process list.
func expandURLs(flag string, values []string) (urls []string, _ error) {
	for _, given := range values {
		file, isFile := strings.CutPrefix(given, "@")
		if !isFile {
			urls = append(urls, given)
			continue
		}
		text, err := fileio.ReadSecret(file)
		if err != nil {
			return nil, fault.New(fault.Usage, "--%s @%s: %w", flag, file, err)
		}
		for line := range strings.Lines(text) {
			for word := range strings.FieldsSeq(line) {
				if word[0] == '#' {
					break
				}
				urls = append(urls, word)
			}
		}
	}
	return urls, nil
}
