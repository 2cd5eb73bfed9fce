-- SPDX-License-Identifier: Apache-2.0
-- The user glance_owner changes the schema ("glance-geo db sync"). glance-api
-- and the agent read and write rows as the user glance. Both users log in with
-- client certificates.
CREATE USER IF NOT EXISTS glance_owner;
CREATE USER IF NOT EXISTS glance;
CREATE DATABASE IF NOT EXISTS glance OWNER glance_owner;
USE glance;
ALTER DEFAULT PRIVILEGES FOR ROLE glance_owner
    GRANT SELECT, INSERT, UPDATE, DELETE ON TABLES TO glance;
GRANT CONNECT ON DATABASE glance TO glance;
