package natsd

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
)

// A server that refuses a key says so and closes, while the client is still sending its first PING.
func TestRelayDeliversTheServersLastWords(t *testing.T) {
	const refusal = "-ERR 'Authorization Violation'\r\n"
	for _, reads := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			client, clientEnd := net.Pipe()
			server, serverEnd := net.Pipe()
			ended := make(chan struct{})
			go func() { splice(clientEnd, serverEnd, nil); close(ended) }()
			_, _ = io.WriteString(server, refusal)
			_ = server.Close()
			_, _ = io.WriteString(client, "PING\r\n")
			synctest.Wait()
			if reads {
				if got, err := io.ReadAll(client); string(got) != refusal {
					t.Errorf("the client reads %q, %v", got, err)
				}
			}
			<-ended // also if the client never reads
		})
	}
}
