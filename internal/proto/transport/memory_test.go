package transport

import (
	"bytes"
	"errors"
	"io"
	"testing"
)

func offerInMemory(t *testing.T) *Offered {
	o := &Offered{Subject: t.Name(), inMemory: make(chan *Conn, 1)}
	offers.Store(o.Subject, o.inMemory)
	return o
}

func TestFramesPassThroughMemoryUntilTheFinish(t *testing.T) {
	o := offerInMemory(t)
	client := dialMemory(o.Subject)
	owner := <-o.inMemory
	const frames = 2000
	data := func(i int) []byte { return bytes.Repeat([]byte{byte(i)}, 1+i) }
	go func() {
		for i := range frames {
			owner.Send(i%2 == 0, frame(data(i)))
			owner.AwaitBacklog(4096)
		}
		owner.Finish()
	}()
	for i := range frames {
		if got, err := client.Next(); err != nil || !bytes.Equal(got, data(i)) {
			t.Fatalf("frame %d has %d bytes: %v", i, len(got), err)
		}
	}
	if _, err := client.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("at the end: %v", err)
	}
	<-owner.Done()
}

func TestWithdrawnOfferLeavesNoClientWaiting(t *testing.T) {
	o := offerInMemory(t)
	client := dialMemory(o.Subject)
	o.withdraw()
	if _, err := client.Next(); !errors.Is(err, io.EOF) {
		t.Errorf("a client that came too late: %v", err)
	}
	if offerInMemory(t).withdraw(); dialMemory(o.Subject) != nil {
		t.Error("a client has taken a withdrawn offer")
	}
}
