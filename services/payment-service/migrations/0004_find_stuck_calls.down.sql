drop index gateway_calls_stuck;
