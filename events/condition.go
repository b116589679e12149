package events

// Events about a condition: something that `status` lists as needing attention. With is the condition's name, and
// [LifecycleNoted.Condition] describes it. Node is the node that observed it, which need not be its subject.
const (
	ConditionBegan Lifecycle = "condition_began"
	ConditionEnded Lifecycle = "condition_ended"
)

// ConditionNote describes a condition in a lifecycle event. Name and Subject identify it: the event that ends it has the
// same as the one that began it.
type ConditionNote struct {
	Name     string `json:"name"`
	Subject  string `json:"subject"`  // a directory, an image, a node, "site NAME", "pool NAME" or the like
	Severity string `json:"severity"` // critical, warning or info
	// Message and Do are as `status` showed them when the condition began.
	Message string `json:"message"`
	Do      string `json:"do,omitempty"`
}
