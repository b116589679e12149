package natsd

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"tidemark/internal/harness/sitetest/tier"
	"tidemark/internal/stream/natsd/jsfile"
)

// n3 lags, so neither damaged store can be replaced as a whole. Yet each stream has a whole copy.
func TestMembersThatAreDamagedInDifferentStreamsHeal(t *testing.T) {
	tier.Medium(t)
	t.Parallel()
	var configs []func() Config
	var servers []*Server
	routes, journals := clusterAddresses(t, Replicas), []string{"JOURNAL_a", "JOURNAL_b"}
	for i, address := range routes {
		dir := t.TempDir()
		configs = append(configs, func() Config { return clustered(dir, fmt.Sprint("n", i+1), address, routes) })
		servers = append(servers, start(t, configs[i]()))
	}
	js := must(connectLocal(servers[0]))(t).js
	await := func(count uint64, at ...*Server) {
		for _, s := range at {
			until(t, s.cfg.Name+" has all messages", func(context.Context) error {
				if all := s.Member().streams(); len(all) != 2 || all[0].State.Msgs != count || all[1].State.Msgs != count {
					return fmt.Errorf("%+v", all)
				}
				if !s.Member().voter.wasAdmitted() {
					return errors.New("it has not stamped its store")
				}
				return nil
			})
		}
	}
	publish := func(id int) {
		for _, name := range journals {
			until(t, "a message is stored", func(ctx context.Context) error {
				ctx, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: name, Replicas: Replicas, MaxBytes: 120_000})
				if err == nil {
					_, err = js.Publish(ctx, name, []byte(strings.Repeat(rand.Text(), 800)), jetstream.WithMsgID(fmt.Sprint(id)))
				}
				return err
			})
		}
	}
	publish(1)
	await(1, servers...)
	servers[2].Stop()
	publish(2)
	publish(3)
	await(3, servers[:2]...)
	for i, name := range journals {
		servers[i].Stop()
		if err := os.Remove(filepath.Join(jsfile.StreamsFolder(servers[i].cfg.Dir), name, "msgs", "2.blk")); err != nil {
			t.Fatal(err)
		}
	}
	for i := range servers {
		servers[i] = start(t, configs[i]())
	}
	await(3, servers...)
	for _, s := range servers[:2] {
		if stores := quarantinedStores(s.cfg.Dir); len(stores) != 1 || !quarantinedAs(stores[0], damaged) {
			t.Errorf("%s reports %v", s.cfg.Name, stores)
		}
	}
}
