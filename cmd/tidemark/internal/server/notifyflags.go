package server

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"tidemark/internal/base/fault"
	"tidemark/internal/base/fileio"
	"tidemark/services/notifier/notify"
	"tidemark/services/notifier/notify/receiver"
)

// receiversMax bounds the receivers of one flag, because one reply carries the records of all.
const receiversMax = 16

// notifyFlags are the flags of serve that configure messages for people.
type notifyFlags struct {
	receivers, heartbeats []string
	config                notify.Config
}

func (n *notifyFlags) register(f *pflag.FlagSet) {
	f.StringArrayVar(&n.receivers, "notify", nil, "`URL` that gets a message when a problem begins or ends: smtp://, smtps://, ntfy+https:// or slack+https://; may be repeated; @FILE reads URLs from a file")
	f.StringArrayVar(&n.heartbeats, "heartbeat", nil, "`URL` that gets a GET each minute while nothing is critical and messages can be delivered; may be repeated; @FILE reads URLs from a file")
}

func (n *notifyFlags) check() (err error) {
	if n.config.Receivers, err = parseReceivers("notify", n.receivers, receiver.Parse); err == nil {
		n.config.Heartbeats, err = parseReceivers("heartbeat", n.heartbeats, receiver.ParseHeartbeat)
	}
	return err
}

func parseReceivers(flag string, given []string, parse func(string) ([]receiver.Receiver, error)) (all []receiver.Receiver, _ error) {
	urls, err := expandURLs(flag, given)
	if err != nil {
		return nil, err
	}
	for _, raw := range urls {
		some, err := parse(raw)
		if err != nil {
			return nil, fault.New(fault.Usage, "--%s: %w", flag, err)
		}
		all = append(all, some...)
	}
	if len(given) > 0 && len(all) == 0 || len(all) > receiversMax {
		return nil, fault.New(fault.Usage, "--%s: it takes 1 to %d receivers, and has %d", flag, receiversMax, len(all))
	}
	named := map[string]int{}
	for i, r := range all {
		if slices.ContainsFunc(all[:i], func(other receiver.Receiver) bool { return other.ID == r.ID }) {
			return nil, fault.New(fault.Usage, "--%s: a receiver at %s is given twice", flag, r.Name)
		}
		if named[r.Name]++; named[r.Name] > 1 {
			all[i].Name = fmt.Sprintf("%s #%d", r.Name, named[r.Name])
		}
	}
	return all, nil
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
