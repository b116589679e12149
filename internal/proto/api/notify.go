package api

import (
	"encoding/json"

	"tidemark/internal/proto/rpc"
)

// Requests about the messages for people, and the heartbeat. They need no JetStream.
var (
	// NotifyList asks each notifier for its receivers.
	NotifyList = ofEach[NotifyListRequest, NodeReceivers]("notify.list", Repeatable|Monitor)
	// NotifyTest, at a receiver's ID, makes one of the notifiers that have it send a test.
	NotifyTest = ofSite[Nothing, ReceiverTest]("notify.test.*", rpc.Long)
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
	// Unusable is set for a value of the flag that gives no receiver, or not all of its receivers. Error then says why.
	Unusable bool `json:"unusable,omitempty"`
	// Login is set if the URL of --notify has one.
	Login *ReceiverLogin `json:"login,omitempty"`
	// Record is what the receiver has been told, in a form that only notifiers read.
	Record json.RawMessage `json:"record,omitempty"`
}

// ReceiverLogin is what a notifier knows of a login, which several receivers may share.
type ReceiverLogin struct {
	Account string `json:"account"` // a hash of the host and the user
	Version uint64 `json:"version,omitempty"`
	// Refusals counts the latest series of them. The other fields are set only with it.
	Refusals int    `json:"refusals,omitempty"`
	Password string `json:"password_hash,omitempty"` // a few bits of it
	Error    string `json:"error,omitempty"`
}

// ReceiverTest is the result of a test.
type ReceiverTest struct {
	Receiver string `json:"receiver"`
	Node     string `json:"node"`
	Sent     bool   `json:"sent"`
	Error    string `json:"error,omitempty"`
	// LoginRefused is set if the error is that the server refuses the login.
	LoginRefused bool `json:"login_refused,omitempty"`
	// HeldBack says why a heartbeat was not tried.
	HeldBack string `json:"held_back,omitempty"`
}
