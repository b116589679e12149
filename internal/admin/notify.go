package admin

import (
	"cmp"
	"context"
	"sync"
	"time"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

// TestReceivers tests each receiver of the site's notifications, such as a mail address, and returns the results. Each
// receiver is tested by only one notifier. timeout bounds only the listing of the receivers, because the notifier
// bounds each test itself.
func (c *Client) TestReceivers(ctx context.Context, timeout time.Duration) ([]api.ReceiverTest, error) {
	within, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	receivers, err := c.receivers(within)
	if err != nil {
		return nil, err
	}
	results := make([]api.ReceiverTest, len(receivers))
	failures := make([]error, len(receivers))
	// Receivers that share a login are tested in turn, because their server may ban the site after several refused logins.
	groups := map[string][]int{}
	for i, r := range receivers {
		key := r.ID
		if r.Login != nil {
			key = r.Login.Account
		}
		groups[key] = append(groups[key], i)
	}

	var running sync.WaitGroup
	for _, group := range groups {
		running.Go(func() {
			var last api.ReceiverTest
			for _, i := range group {
				if !last.LoginRefused { // after a refusal, the other receivers of the group get the same result without a test
					last, failures[i] = api.NotifyTest.At(receivers[i].ID).Call(ctx, c.Notifier(), api.Nothing{})
				}
				last.Receiver = receivers[i].Name
				results[i] = last
			}
		})
	}
	running.Wait()
	return results, cmp.Or(failures...)
}

// receivers returns the receivers of the site's notifications, such as mail addresses. A receiver that several
// notifiers have is listed once. It fails if there is no receiver.
func (c *Client) receivers(ctx context.Context) (all []api.Receiver, _ error) {
	b, err := c.Connect()
	if err != nil {
		return nil, err
	}
	nodes, err := api.NotifyList.Call(ctx, b.Conn(), api.NotifyListRequest{})
	if err != nil {
		return nil, err
	}
	seen := map[string]bool{}
	for _, n := range nodes {
		for _, r := range n.Receivers {
			if !seen[r.ID] {
				seen[r.ID] = true
				all = append(all, r)
			}
		}
	}
	switch {
	case len(nodes) == 0:
		return nil, fault.New(fault.Timeout, "no notifier answers: start that service")
	case len(all) == 0:
		return nil, fault.New(fault.NotFound, "the site has no receiver: start serve with --notify URL; see `tidemark help notify`")
	}
	return all, nil
}
