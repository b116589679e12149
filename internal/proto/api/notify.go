package api

import (
	"encoding/json"

	"tidemark/internal/proto/rpc"
)

// Requests about the messages for people, and the heartbeat. They need no JetStream.
var (
	// NotifyList asks each notifier for its receivers.
	NotifyList = ofEach[NotifyListRequest, NodeReceivers]("notify.list", V05, Repeatable|Monitor)
	// NotifyTest, at a receiver's ID, makes one of the notifiers that have it send a test.
	NotifyTest = ofSite[Nothing, ReceiverTest]("notify.test.*", rpc.Long, V05)
)

// NotifyListRequest is the body of [NotifyList].
type NotifyListRequest struct {
	Records bool `json:"records,omitempty"`
}

// NodeReceivers are the receivers of one notifier.
type NodeReceivers struct {
	Node string `json:"node"`
	// Started is the Unix time, in nanoseconds, at which the notifier started.
	Started   int64      `json:"started"`
	Receivers []Receiver `json:"receivers"`
}

// Receiver is a URL of --notify or --heartbeat, without its secrets.
type Receiver struct {
	ID        string `json:"id"`
	Name      string `json:"name"` // such as "smtp mail.example.org"
	Heartbeat bool   `json:"heartbeat,omitempty"`
	Error     string `json:"error,omitempty"` // of the last attempt
	// Record is what the receiver has been told, in a form that only notifiers read.
	Record json.RawMessage `json:"record,omitempty"`
}

// ReceiverTest is the result of a test.
type ReceiverTest struct {
	Receiver string `json:"receiver"`
	Node     string `json:"node"`
	Sent     bool   `json:"sent"`
	Error    string `json:"error,omitempty"`
	// HeldBack says why a heartbeat was not tried.
	HeldBack string `json:"held_back,omitempty"`
}
