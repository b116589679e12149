package state

import (
	"errors"
	"net/url"
	"slices"
	"time"

	"tidemark/events"
	"tidemark/internal/mirror/peers"
)

// addressRetention is how long peers still receive the address of a node that is gone. Otherwise each restart would
// change the list, and every peer would record it again.
const addressRetention = 24 * time.Hour

// SiteAddress returns the address at which other sites reach this one, given this node's own. In a cluster it lists all
// nodes, and is the same on each of them.
func (s *State) SiteAddress(own string, at events.Instant) string {
	if len(s.Addresses) == 0 || CheckURL(own) != nil {
		return own
	}
	all := peers.Addresses(own)
	for node, list := range s.Addresses {
		recent := func(service string) bool {
			_, alive := s.Instances[Key{node, service}]
			gone, known := s.Gone[Key{node, service}]
			return alive || known && at.Sub(gone) < addressRetention
		}
		if CheckURL(list) == nil && slices.ContainsFunc([]string{events.ServiceJournal, events.ServiceReplayer}, recent) {
			all = append(all, peers.Addresses(list)...)
		}
	}
	return peers.List(all, urlBytesMax)
}

// recordAddress records the address at which other sites reach a node of a cluster.
func (s *State) recordAddress(f *events.InstanceAdded) {
	if f.URL == "" {
		delete(s.Addresses, f.Node)
		return
	}
	s.Addresses[f.Node] = f.URL
}

// CheckURL validates a site's NATS address, or list of addresses. It rejects credentials, because the address is stored
// in the log and displayed.
func CheckURL(text string) error {
	if text == "" || len(text) > urlBytesMax {
		return errors.New("its address is missing or too long")
	}
	for _, one := range peers.Addresses(text) {
		if err := checkOneURL(one); err != nil {
			return err
		}
	}
	return nil
}

func checkOneURL(text string) error {
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Host == "":
		return errors.New("its address is not a URL")
	case u.User != nil:
		return errors.New("its address carries credentials")
	}
	switch u.Scheme {
	case "nats", "tls", "ws", "wss":
		return nil
	}
	return errors.New("its address is not one of a NATS server")
}

// urlBytesMax limits the length of a site's list of addresses.
const urlBytesMax = 1024
