package earlier

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"tidemark/internal/base/fault"
	"tidemark/internal/proto/api"
)

const (
	// connectionsMax is how many connections each server lists, oldest first. It keeps the answer below a megabyte.
	connectionsMax = 1024
	// answerTimeout is how long to wait for the first answer. A server that refuses the request sends none.
	answerTimeout = 5 * time.Second
	// gatherTimeout is how long to wait for each further answer in a cluster, whose running servers are not known.
	gatherTimeout = time.Second
)

// connection is a client's connection to a NATS server.
type connection struct {
	Name string `json:"name"` // as the client has given it
	IP   string `json:"ip"`
}

// connections asks all servers for the connections that subscribe to a subject, or for all if that is empty.
func connections(ctx context.Context, nc *nats.Conn, subject string) ([]connection, error) {
	answers, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		return nil, err
	}
	defer func() { _ = answers.Unsubscribe() }() // fails only if the connection does
	request := fmt.Appendf(nil, `{"filter_subject":%q,"limit":%d}`, subject, connectionsMax)
	if err := nc.PublishRequest(api.Connections, answers.Subject, request); err != nil {
		return nil, err
	}
	all, err := nextAnswer(ctx, answers, answerTimeout)
	if err != nil {
		return nil, fault.New(fault.Denied, "NATS does not answer %s, which this user may not be allowed to send: %w", api.Connections, err)
	}
	for nc.ConnectedClusterName() != "" {
		more, err := nextAnswer(ctx, answers, gatherTimeout)
		if errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err != nil {
			return nil, err
		}
		all = append(all, more...)
	}
	return all, ctx.Err()
}

// nextAnswer waits for the next server's answer, and returns the connections that it lists.
func nextAnswer(ctx context.Context, answers *nats.Subscription, timeout time.Duration) ([]connection, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	m, err := answers.NextMsgWithContext(ctx)
	if err != nil {
		return nil, err
	}
	var answer struct {
		Data *struct {
			Connections []connection `json:"connections"`
		} `json:"data"`
	}
	if err := json.Unmarshal(m.Data, &answer); err != nil || answer.Data == nil {
		return nil, fmt.Errorf("a server has answered %.200q", m.Data)
	}
	return answer.Data.Connections, nil
}
