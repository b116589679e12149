package journaltext

import (
	"fmt"

	"tidemark/events"
)

// request is an [events.Request] that omits a zero client, as in a client's own front log.
type request struct {
	Client   events.ClientID `json:"client,omitzero"`
	Number   uint64          `json:"number"`
	Answered uint64          `json:"answered"`
	Refused  bool            `json:"refused,omitempty"`
}

// notice is an [events.Notice] with its mode as a word.
type notice struct {
	events.Notice
	Mode string `json:"mode,omitempty"`
}

// addClient adds an entry's request and notice.
func (o *object) addClient(e events.Entry) {
	if e.Request != (events.Request{}) {
		o.add("request", request(e.Request))
	}
	if e.Notice != nil {
		n := notice{Notice: *e.Notice}
		if n.What == events.ImageHeld || e.Notice.Mode != events.Unheld {
			n.Mode = e.Notice.Mode.String()
		}
		o.add("notice", n)
	}
}

// takeClient reads what addClient adds.
func (f fields) takeClient(e *events.Entry) error {
	var n *notice
	if err := f.takeIf("request", &e.Request); err != nil {
		return err
	}
	if err := f.takeIf("notice", &n); err != nil || n == nil {
		return err
	}
	for e.Notice = &n.Notice; n.Mode != "" && e.Notice.Mode.String() != n.Mode; e.Notice.Mode++ {
		if e.Notice.Mode == events.Caching {
			return fmt.Errorf("%w: mode %.40q is not known", ErrEvent, n.Mode)
		}
	}
	return nil
}
