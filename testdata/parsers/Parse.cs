// Prints each JSON file as one line of JSON with the settings that ASP.NET reads from it. The
// variables that start with PARSE_ override it, without that prefix. A rejected file is null.

using System;
using System.Collections.Generic;
using System.Text.Json;
using Microsoft.Extensions.Configuration;

foreach (var path in args)
{
    IConfiguration configuration;
    try
    {
        configuration = new ConfigurationBuilder().AddJsonFile(path).AddEnvironmentVariables("PARSE_").Build();
    }
    catch (System.IO.InvalidDataException)
    {
        Console.WriteLine("null");
        continue;
    }
    var settings = new SortedDictionary<string, string>(StringComparer.Ordinal);
    foreach (var (name, value) in configuration.AsEnumerable())
    {
        settings[name] = value;
    }
    Console.WriteLine(JsonSerializer.Serialize(settings));
}
