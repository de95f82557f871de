-- SQL01\PROD: have SQL Server take its keys from contoso2.managedhsm.azure.net
-- Written by drengine for r-0123456789ab/others/SQL01-PROD.
--
-- THIS SCRIPT WAS NEVER RUN BY A SQL SERVER. Read it, and try it on a test instance first.
-- It changes nothing before its checks hold and the secret has opened a key, and can be run again.
--
-- 1. Sign in with a login of your own that is in the server role sysadmin. In PowerShell:
--      $env:EkmClientSecret = Read-Host 'Value of the client secret'
--      sqlcmd -S "SQL01\PROD" -E -b -i "SQL01-PROD.change.sql"
--      Remove-Item Env:EkmClientSecret
--    In SSMS: turn on Query > SQLCMD Mode, and put this line first. Do not save the file with it:
--      :setvar EkmClientSecret "VALUE"
--    Stop traces and Extended Events that record statements: the secret is in their text.
-- 2. Restart the service of SQL Server.
-- 3. Run SQL01-PROD.check.sql, and submit its output.

:on error exit
USE master;
SET NOCOUNT ON;
DECLARE @instance nvarchar(256) = N'SQL01\PROD', @identity nvarchar(256) = N'contoso2.managedhsm.azure.net';
DECLARE @secret nvarchar(max) = N'956f6b9d111122223333444455556666' + N'$(EkmClientSecret)';
DECLARE @login sysname = SUSER_SNAME(), @provider sysname, @provider_id int;
DECLARE @wrong nvarchar(1900), @sql nvarchar(max), @clean nvarchar(max), @n int, @name sysname;
DECLARE @credentials TABLE (n int PRIMARY KEY, name sysname NOT NULL, done bit NOT NULL);
INSERT @credentials (n, name, done) VALUES
    (1, N'my [ekm] cred', 0),
    (2, N'O''Neill''s "key"', 0),
    (3, N'Schl' + NCHAR(252) + N'ssel $' + N'(x)', 0);

-- What this run has changed already is left as it is.
UPDATE c SET done = 1
FROM @credentials AS c JOIN sys.credentials AS s ON s.name = c.name
WHERE s.credential_identity = @identity
  AND DATEADD(minute, DATEDIFF(minute, GETDATE(), GETUTCDATE()), s.modify_date) >= '2026-12-23T06:00:00';

SELECT @provider = p.name, @provider_id = p.provider_id
FROM @credentials AS c JOIN sys.credentials AS s ON s.name = c.name
JOIN sys.cryptographic_providers AS p ON p.provider_id = s.target_id
WHERE s.target_type = N'CRYPTOGRAPHIC PROVIDER' AND p.is_enabled = 1;

-- 1. Checks
SET @wrong = CASE
    WHEN UPPER(CONVERT(nvarchar(256), SERVERPROPERTY('ServerName'))) <> UPPER(@instance)
        THEN N'this is ' + CONVERT(nvarchar(256), SERVERPROPERTY('ServerName')) + N', and the script is for ' + @instance
    WHEN ISNULL(IS_SRVROLEMEMBER('sysadmin'), 0) <> 1
        THEN @login + N' is not in the server role sysadmin'
    WHEN @secret LIKE N'%$' + N'(%'
        THEN N'the client secret was not filled in: use sqlcmd, or SQLCMD Mode in SSMS'
    WHEN LEN(@secret) < 48
        THEN N'the client secret is empty or too short'
    WHEN SUBSTRING(@secret, 33, 100) LIKE N'________-____-____-____-____________'
        THEN N'this is the ID of the client secret; its value is needed'
    WHEN EXISTS (SELECT 1 FROM @credentials AS c WHERE NOT EXISTS (
            SELECT 1 FROM sys.credentials AS s WHERE s.name = c.name AND s.target_id = @provider_id
            AND s.target_type = N'CRYPTOGRAPHIC PROVIDER'))
        THEN N'a credential of the list is not there, or not for an enabled provider: see sys.credentials'
    WHEN NOT EXISTS (SELECT 1 FROM sys.server_principals WHERE name = @login)
        THEN N'you are signed in through a group; first: CREATE LOGIN ' + QUOTENAME(@login) + N' FROM WINDOWS'
    WHEN EXISTS (SELECT 1 FROM sys.server_principal_credentials AS m
            JOIN sys.server_principals AS l ON l.principal_id = m.principal_id
            JOIN sys.credentials AS s ON s.credential_id = m.credential_id
            WHERE l.name = @login AND s.target_id = @provider_id AND s.name <> N'drengine trial')
        THEN @login + N' has a credential of the provider already: sign in with another login'
END;

-- 2. Trial: does the secret open the key? A restart with a wrong one would take the databases down.
SET @clean = N'
IF EXISTS (SELECT 1 FROM tempdb.sys.asymmetric_keys WHERE name = N''drengine trial'')
    EXEC tempdb.sys.sp_executesql N''DROP ASYMMETRIC KEY [drengine trial]'';  -- the key in the HSM stays
IF EXISTS (SELECT 1 FROM sys.server_principal_credentials AS m JOIN sys.credentials AS s
        ON s.credential_id = m.credential_id WHERE s.name = N''drengine trial'')
    ALTER LOGIN ' + QUOTENAME(@login) + N' DROP CREDENTIAL [drengine trial];
IF EXISTS (SELECT 1 FROM sys.credentials WHERE name = N''drengine trial'')
    DROP CREDENTIAL [drengine trial];';
IF @wrong IS NULL AND EXISTS (SELECT 1 FROM @credentials WHERE done = 0)
BEGIN
    BEGIN TRY
        EXEC (@clean);
        SET @sql = N'CREATE CREDENTIAL [drengine trial] WITH IDENTITY = ''' + @identity
            + N''', SECRET = ''' + REPLACE(@secret, N'''', N'''''')
            + N''' FOR CRYPTOGRAPHIC PROVIDER ' + QUOTENAME(@provider);
        EXEC (@sql);
        SET @sql = N'ALTER LOGIN ' + QUOTENAME(@login) + N' ADD CREDENTIAL [drengine trial]';
        EXEC (@sql);
        SET @sql = N'CREATE ASYMMETRIC KEY [drengine trial] FROM PROVIDER ' + QUOTENAME(@provider)
            + N' WITH PROVIDER_KEY_NAME = ''tde-key'', CREATION_DISPOSITION = OPEN_EXISTING';
        EXEC tempdb.sys.sp_executesql @sql;
        IF NOT EXISTS (SELECT 1 FROM sys.asymmetric_keys AS k JOIN tempdb.sys.asymmetric_keys AS t
                ON t.thumbprint = k.thumbprint WHERE t.name = N'drengine trial')
            SET @wrong = N'the key tde-key can be opened, but is not one that this instance has in master';
    END TRY
    BEGIN CATCH
        SET @wrong = N'the trial failed: ' + LEFT(ERROR_MESSAGE(), 1800);
    END CATCH;
    BEGIN TRY
        EXEC (@clean);
    END TRY
    BEGIN CATCH
        PRINT N'Left over, please drop: credential and asymmetric key (tempdb) [drengine trial]';
    END CATCH;
END;
IF @wrong IS NOT NULL
BEGIN
    RAISERROR (N'Nothing was changed, restart nothing: %s', 16, 1, @wrong);
    RETURN;
END;

-- 3. Change
BEGIN TRY
    WHILE EXISTS (SELECT 1 FROM @credentials WHERE done = 0)
    BEGIN
        SELECT TOP (1) @n = n, @name = name FROM @credentials WHERE done = 0 ORDER BY n;
        SET @sql = N'ALTER CREDENTIAL ' + QUOTENAME(@name) + N' WITH IDENTITY = ''' + @identity
            + N''', SECRET = ''' + REPLACE(@secret, N'''', N'''''') + N'''';
        EXEC (@sql);
        UPDATE @credentials SET done = 1 WHERE n = @n;
        PRINT N'Changed: credential ' + QUOTENAME(@name);
    END;
END TRY
BEGIN CATCH
    SET @wrong = LEFT(ERROR_MESSAGE(), 1800);
    RAISERROR (N'Not all credentials were changed; correct this and run the script again: %s', 16, 1, @wrong);
    RETURN;
END CATCH;
PRINT N'drengine: changed | r-0123456789ab/others/SQL01-PROD';
PRINT N'Next: Restart the service of SQL Server';
PRINT N'Then run SQL01-PROD.check.sql';
