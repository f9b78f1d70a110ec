-- A roll-up on a lagging replica would omit reports for good.
SYSTEM SYNC REPLICA reports LIGHTWEIGHT;

SYSTEM SYNC REPLICA erasures LIGHTWEIGHT;

SYSTEM SYNC REPLICA progress LIGHTWEIGHT
