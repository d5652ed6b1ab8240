\set ON_ERROR_STOP on
CREATE TABLE IF NOT EXISTS orders (number serial, item text PRIMARY KEY);
CREATE TABLE IF NOT EXISTS migrations (number serial, release integer, is_complete boolean);
INSERT INTO migrations (release) VALUES (:release);

SELECT :release = 2 AS is_second \gset
\if :is_second
  -- The migration lasts until dates are ordered, so the test decides when it ends.
  DO $$ BEGIN
    WHILE NOT EXISTS (SELECT FROM orders WHERE item = 'dates') LOOP
      PERFORM pg_sleep(0.1);
    END LOOP;
  END $$;
  ALTER TABLE orders ADD COLUMN IF NOT EXISTS amount integer DEFAULT 1;
\endif

UPDATE migrations SET is_complete = true WHERE number = lastval();
